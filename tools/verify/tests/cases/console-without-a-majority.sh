#!/bin/bash
# A member that restarts without a majority serves its console, and refuses other clients until it has one.
. "$(dirname "$0")/preamble.sh"
start_members 012 --enable-console
eventually are_ready 0 1 2 || wrong "no cluster"
end_members KILL 0 1 2
start_members 0 --enable-console
eventually curl -fsm 1 "http://127.0.0.1:$C/console/status" >"$T/status" || wrong "no console: $(last_words "$T/m0.log")"
is_refused() { at 0 get key --consistency s 2>&1 | grep -q 'reaches no majority'; }
eventually is_refused || wrong "a client is not refused with the reason"
start_members 1
eventually at 0 put key value >/dev/null 2>&1 || wrong "it does not serve with a majority"
right

#!/bin/bash
# The third initial member starts late, after the two others have moved to other peer URLs.
. "$(dirname "$0")/preamble.sh"
start_members 01 --bootstrap-with majority
eventually are_ready 0 1 || wrong "no cluster"
for n in 0 1; do
    url=http://127.0.0.1:$((P + 10 * n + 5))
    id=$(at $n member list | awk -F ', ' -v name="m$n" '$3 == name { print $1 }')
    eventually at $n member update "$id" --peer-urls "$url" >/dev/null 2>&1 || wrong "m$n is not updated"
    end_members TERM $n
    start_members $n --listen-peer-urls "$url"
    eventually are_ready 0 1 || wrong "m$n does not move: $(last_words "$T/m$n.log")"
done
start_members 2
eventually at 2 put key value >/dev/null 2>&1 || wrong "the late member does not join: $(last_words "$T/m2.log")"
right

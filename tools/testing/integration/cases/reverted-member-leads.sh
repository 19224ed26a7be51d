#!/bin/bash
# One member is reverted, loses its history with `urd.reverted`, and returns to the others, which still run Urd. When it leads,
# it must take their id for the log instead of drawing another one.
. "$(dirname "$0")/preamble.sh"
put() { eventually at "$1" put key value >/dev/null 2>&1 || wrong "no put: $(last_words "$T/m$1.log")"; }
log_id() { grep -o '"log":{[^}]*}' "$T/m$1/member/snap/urd/disk"; }
URD=${ETCD:-etcd} start_members 012 && put 0 && put 1 && put 2
end_members KILL 0 1 2

start_members 012
eventually log_id 2 >/dev/null 2>&1 && put 2 || wrong "no takeover: $(last_words "$T/m2.log")"
end_members TERM 2
"${URD%/*}/urdutl" revert --data-dir "$T/m2" >"$T/out" 2>&1 || wrong "no revert: $(last_words "$T/out")"
rm -r "$T/m2/member/urd.reverted"
start_members 2 && put 2 && eventually elect 2
eventually log_id 2 >/dev/null && [ "$(log_id 2)" = "$(log_id 0)" ] || wrong "it has another id: $(log_id 2)"
end_members TERM 1 && put 2
right

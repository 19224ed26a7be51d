#!/usr/bin/env bash
# Two members return after the third was forced. They must stop serving, also after a restart, and both remedies must work.
. "$(dirname "$0")/preamble.sh"
reads() { [ "$(at "$1" get owner --consistency s --print-value-only 2>/dev/null)" = "$2" ]; }
put() { eventually at "$1" put owner "$2" >/dev/null 2>&1 || wrong "a put fails: $(last_words "$T/m$1.log")"; }

start_members 012
put 0 old
eventually reads 1 old && eventually reads 2 old || wrong "a member lags"
end_members KILL 0 1 2
start_members 0 --force-new-cluster
put 0 new
start_members 1 --enable-console
eventually is_in_state superseded 1 || wrong "a former member is not superseded: $(last_words "$T/m1.log")"
eventually logs 1 '"error".*superseded.*join again.*--force-new-cluster' || wrong "it does not log the remedies"
curl -sm 30 "http://127.0.0.1:$((C + 10))/console/status" | grep -q 'is superseded' || wrong "the console does not show it"
curl -fsm 30 "http://127.0.0.1:$((C + 10))/livez" >/dev/null || wrong "it is not alive"

# The other former member finds no quorum without the survivor.
eventually grep -q Recovery "$T/m1/member/snap/urd/disk" || wrong "the verdict is not stored"
end_members TERM 0 1
start_members 12
eventually is_in_state superseded 1 || wrong "the verdict is lost: $(last_words "$T/m1.log")"
are_ready 2 || reads 2 old && wrong "a former member serves"

# The survivor's data count.
start_members 0
eventually is_in_state superseded 2 || wrong "the other former member is not superseded: $(last_words "$T/m2.log")"
end_members TERM 1
mv "$T/m1" "$T/kept"
eventually at 0 member add m1 --peer-urls "http://127.0.0.1:$((P + 10))" >/dev/null 2>&1 || wrong "no member is added"
start_members 1 --initial-cluster "${THREE%,*}" --initial-cluster-state existing
eventually reads 1 new || wrong "the emptied member does not join: $(last_words "$T/m1.log")"

# The former data count.
end_members TERM 0 1 2
start_members 2 --force-new-cluster
eventually reads 2 old || wrong "the former data are gone: $(last_words "$T/m2.log")"
put 2 again
right

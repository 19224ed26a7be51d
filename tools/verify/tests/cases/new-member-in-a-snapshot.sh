#!/usr/bin/env bash
# A member is down while another one is added, and learns of it only from a snapshot. It must follow that new member as its leader.
. "$(dirname "$0")/preamble.sh"
FLAGS=(--snapshot-count 10 --snapshot-catchup-entries 10 --strict-reconfig-check=false)
NEW=http://127.0.0.1:$((P + 30))
reads() { [ "$(at "$1" get leader --print-value-only 2>/dev/null)" = "$2" ]; }

start_members 012 "${FLAGS[@]}"
eventually are_ready 0 1 2 || wrong "the cluster does not start: $(last_words "$T/m0.log")"
eventually elect 0 || wrong "m0 does not lead"
end_members TERM 2
at 0 member add m3 --peer-urls "$NEW" >/dev/null || wrong "the member is not added"
start_members 3 "${FLAGS[@]}" --initial-cluster "$THREE,m3=$NEW" --initial-cluster-state existing
eventually are_ready 3 || wrong "the new member does not start: $(last_words "$T/m3.log")"
for _ in $(seq 60); do
    curl -fsm 5 "http://127.0.0.1:$C/v3/kv/put" -d '{"key": "a2V5"}' >/dev/null
done
eventually at 0 put leader m0 >/dev/null 2>&1

start_members 2 "${FLAGS[@]}"
eventually reads 2 m0 || wrong "m2 does not catch up: $(last_words "$T/m2.log")"
logs 2 'receiving a snapshot' || wrong "m2 has needed no snapshot"
eventually elect 3 || wrong "m3 does not lead"
eventually at 3 put leader m3 >/dev/null 2>&1
eventually reads 2 m3 || wrong "m2 does not follow the new member: $(last_words "$T/m2.log")"
right

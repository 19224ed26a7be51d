#!/usr/bin/env bash
# A member is down while another one is added, and learns of it only from a snapshot. It must connect to that new member.
. "$(dirname "$0")/preamble.sh"
FLAGS=(--snapshot-count 10 --snapshot-catchup-entries 10 --strict-reconfig-check=false)
NEW=http://127.0.0.1:$((P + 30))
is_current() { [ "$(at 2 get last --print-value-only 2>/dev/null)" = put ]; }

# An election could fail the membership change.
PATIENT=--election-timeout=3000
start_members 012 "${FLAGS[@]}"
eventually are_ready 0 1 2 || wrong "the cluster does not start: $(last_words "$T/m0.log")"
eventually elect 0 || wrong "m0 does not lead"
end_members TERM 2
at 0 member add m3 --learner --auto-promote --peer-urls "$NEW" >/dev/null || wrong "the member is not added"
start_members 3 "${FLAGS[@]}" --initial-cluster "$THREE,m3=$NEW" --initial-cluster-state existing
eventually are_ready 3 || wrong "the new member does not start: $(last_words "$T/m3.log")"
for _ in $(seq 60); do
    curl -fsm 5 "http://127.0.0.1:$C/v3/kv/put" -d '{"key": "a2V5"}' >/dev/null
done
eventually at 0 put last put >/dev/null 2>&1

start_members 2 "${FLAGS[@]}"
eventually is_current || wrong "m2 does not catch up: $(last_words "$T/m2.log")"
logs 2 'receiving a snapshot' || wrong "m2 has needed no snapshot"
new_id=$(at 0 member list | awk -F ', ' '$3 == "m3" { print $1 }')
eventually logs 2 "established TCP streaming connection.*$new_id" || wrong "m2 does not connect to the new member"
right

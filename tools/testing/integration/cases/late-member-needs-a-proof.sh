#!/usr/bin/env bash
# A cluster begins with two of three members. The third waits while one of those is down, because it may have had another
# disk. It needs no response from that member once a leader can commit its directory.
# shellcheck disable=SC2317 # `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
export ETCD_BOOTSTRAP_WITH=majority

start_members 01
eventually at 0 put account old >/dev/null 2>&1 || wrong "no cluster: $(last_words "$T/m0.log")"
end_members TERM 1
start_members 2
eventually logs 2 'every other voter; m1 at .* is missing' || wrong "the third member says: $(last_words "$T/m2.log")"
start_members 1
eventually are_ready 0 1 2 || wrong "the third member does not join: $(last_words "$T/m2.log")"

eventually at 0 member add m3 --learner --peer-urls "http://127.0.0.1:$((P + 30))" >/dev/null 2>&1 || wrong "no learner is added"
end_members TERM 1
THREE=$THREE,m3=http://127.0.0.1:$((P + 30)) start_members 3 --initial-cluster-state existing
has_account() { [ "$(at 3 get account --consistency s --print-value-only 2>/dev/null)" = old ]; }
eventually has_account || wrong "a learner does not join beside a stopped voter: $(last_words "$T/m3.log")"
right

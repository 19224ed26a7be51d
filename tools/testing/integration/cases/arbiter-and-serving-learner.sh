#!/bin/bash
# An arbiter keeps the majority, serves the clients that discover it, and hands leadership over. A learner serves clients only with
# its flag.
. "$(dirname "$0")/preamble.sh"
start_members 01
start_members 2 --arbiter
eventually are_ready 0 1 && eventually at 2 endpoint status >/dev/null 2>&1 || wrong "no cluster: $(last_words "$T/m2.log")"
! are_ready 2 || wrong "the arbiter is ready"
for api in etcd3 etcd; do
    /usr/bin/python3 "$(dirname "$0")/../suite/clients/discover_with_patroni.py" $api $C $((C + 20)) || wrong "Patroni fails over $api"
done
# Only the arbiter has the newest entry, so it must lead before m1 can.
end_members KILL 1
eventually at 0 put key newest >/dev/null 2>&1 || wrong "a data member and the arbiter take no put"
end_members KILL 0
start_members 1
eventually is_leader 1 || wrong "the arbiter does not hand over: $(last_words "$T/m2.log")"
[ "$(at 1 get key --print-value-only)" = newest ] || wrong "a write is lost"
start_members 0

THREE=$THREE,m3=http://127.0.0.1:$((P + 30))
eventually at 1 member add m3 --learner --peer-urls "http://127.0.0.1:$((P + 30))" >/dev/null 2>&1 || wrong "no learner is added"
start_members 3 --initial-cluster-state existing
eventually at 3 get key --consistency s >/dev/null 2>&1 || wrong "the learner does not start: $(last_words "$T/m3.log")"
! at 3 get key >/dev/null 2>&1 || wrong "a learner serves linearizable reads without the flag"
end_members TERM 3
start_members 3 --learner-serves-clients
eventually are_ready 3 || wrong "the learner is not ready: $(last_words "$T/m3.log")"
export ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 30))
lease=$(etcdctl lease grant 60 | awk '{ print $2 }')
etcdctl put key far --lease "$lease" >/dev/null && etcdctl lease keep-alive --once "$lease" >/dev/null || wrong "it passes nothing on"
at 1 put key near >/dev/null
[ "$(etcdctl get key --print-value-only)" = near ] || wrong "its linearizable read is stale"
run etcdctl watch key --rev 1
eventually grep -qx near "$T/m.log" || wrong "it serves no watch"
right

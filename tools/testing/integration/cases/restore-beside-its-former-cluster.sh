#!/bin/bash
# A cluster that has grown from one member is restored at that member by etcd's tool, while the others still run.
# It waits for them to stop, and supersedes them if they return.
. "$(dirname "$0")/preamble.sh"
export ETCD_STRICT_RECONFIG_CHECK=false
first=http://127.0.0.1:$P
THREE=m0=$first
start_members 0
for n in 1 2; do
    url=http://127.0.0.1:$((P + 10 * n))
    eventually at 0 member add "m$n" --peer-urls "$url" >/dev/null 2>&1 || wrong "m$n is not added"
    THREE+=,m$n=$url
    start_members $n --initial-cluster-state existing
    eventually are_ready $n || wrong "m$n does not join: $(last_words "$T/m$n.log")"
done
eventually at 0 put key saved >/dev/null && at 0 snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no backup"
end_members TERM 0
rm -r "$T/m0"
THREE=m0=$first
"${ETCDUTL:-etcdctl}" snapshot restore "$T/backup" --name m0 --data-dir "$T/m0" --initial-cluster "$THREE" \
    --initial-advertise-peer-urls "$first" >/dev/null 2>&1 || wrong "no restore"
start_members 0
eventually logs 0 'stop m[12] at .* and m[12] at' || wrong "it does not name the former members: $(last_words "$T/m0.log")"
end_members TERM 1 2
eventually are_ready 0 || wrong "it does not start once they have stopped: $(last_words "$T/m0.log")"
start_members 12
eventually is_in_state superseded 1 2 || wrong "the former members still serve"
eventually are_ready 0 && [ "$(at 0 get key --print-value-only)" = saved ] || wrong "no restored data: $(last_words "$T/m0.log")"
right

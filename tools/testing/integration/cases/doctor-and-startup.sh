#!/bin/bash
# The first member of a new cluster waits for the others. It tells the doctor so, and keeps its other clients waiting.
. "$(dirname "$0")/doctor-preamble.sh"
printf '#!/bin/bash\nulimit -n 400; exec "%s" "$@"' "$URD" >limited && chmod +x limited
URD=$T/limited up 0 --shards=12 --listen-client-urls="$(url 0),http://127.0.0.1:$((C + 5))"
finds 3 'is waiting for the other members' "responds at $(url 0)"
curl -sS -m 100 --cacert ca.crt "$(url 0)/version" >early.tls 2>&1 &
curl -sS -m 100 "http://127.0.0.1:$((C + 5))/version" >early.plain 2>&1 &
is_told() { urdctl get key >out 2>&1; grep 'is still starting' out; }
eventually is_told || wrong "urdctl takes a starting member for a dead one: $(cat out)"

# More clients give up than the member has file descriptors.
for _ in $(seq 600); do : <>"/dev/tcp/127.0.0.1/$C"; done
ETCDCTL_ENDPOINTS=http://127.0.0.1:$((C + 5)) finds 3 'is waiting for the other members'

# Those that stay must not take the descriptors that the shards will need.
crowd() { for _ in $(seq 400); do exec {fd}<>"/dev/tcp/127.0.0.1/$C"; done; touch crowded; until [ -e leave ]; do sleep 0.1; done; }
run crowd
eventually test -e crowded || wrong "the clients cannot connect"
up 12
eventually are_ready 0 || wrong "waiting clients keep the member from starting: $(last_words m0.log)"
touch leave
is_cured
for file in early.tls early.plain; do
    eventually grep -q etcdserver $file || wrong "a client that connected early was not served: $(cat $file)"
done

# Two members lose their disks while the third is down. The advice must not destroy the only copy.
urdctl snapshot save backup.db >/dev/null 2>&1 || wrong "no snapshot"
end_members TERM 0 1 2
rm -r m0 m1
up 0 --bootstrap-with=majority
finds 3 'has no data' 'check --data-dir and its mount'
up 1 --bootstrap-with=majority
finds 1 'never started in this cluster' 'Do not delete any data'
up 2 --initial-cluster-state=existing
finds 1 '\[history\]'

end_members TERM 0 1 2
rm -r m0
urdutl snapshot restore backup.db --data-dir m0 --name m0 --initial-cluster "$THREE" \
    --initial-advertise-peer-urls "https://127.0.0.1:$P" >out 2>&1 || wrong "$(cat out)"
up 0
finds 3 'was restored from a backup'
right

#!/bin/bash
# The first member of a new cluster waits for the others. It tells the doctor so, and keeps its other clients waiting.
. "$(dirname "$0")/doctor-preamble.sh"
ulimit -n 400
up 0 --listen-client-urls="$(url 0),http://127.0.0.1:$((C + 5))"
finds 3 'is waiting for the other members' "responds at $(url 0)"
curl -sS -m 100 --cacert ca.crt "$(url 0)/version" >early.tls 2>&1 &
curl -sS -m 100 "http://127.0.0.1:$((C + 5))/version" >early.plain 2>&1 &
is_told() { urdctl get key >out 2>&1; grep 'is still starting' out; }
eventually is_told || wrong "urdctl takes a starting member for a dead one: $(cat out)"

# More clients give up than the member has file descriptors.
for _ in $(seq 600); do : <>"/dev/tcp/127.0.0.1/$C"; done
ETCDCTL_ENDPOINTS=http://127.0.0.1:$((C + 5)) finds 3 'is waiting for the other members'

up 12
is_cured
for file in early.tls early.plain; do
    eventually grep -q etcdserver $file || wrong "a client that connected early was not served: $(cat $file)"
done
right

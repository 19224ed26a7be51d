#!/bin/bash
# etcd has long keys with short values, half of them with a lease. They count no more against Urd's quota than against etcd's.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v "${ETCD:-etcd}")
size() { etcdctl endpoint status -w json | grep -oP "\"$1\":\K\d+"; }

URD=$ETCD serve "${FIRST[@]}"
lease=$(etcdctl lease grant 600 | cut -d ' ' -f 2)
long=$(printf '%01000d' 0)
for round in $(seq 10); do
    { echo; seq -f "put $round/%g/$long v" 50; seq -f "put --lease=$lease $round/$long/%g v" 50; echo; echo; } |
        etcdctl txn >/dev/null || wrong "a transaction fails"
done
stop
# Only after a restart is etcd's size certain to include the last transaction.
URD=$ETCD serve "${FIRST[@]}"
quota=$(($(size dbSize) + 10000))
stop

serve "${FIRST[@]}" --quota-backend-bytes $quota
etcdctl put a 1 >/dev/null 2>&1 || wrong "$(size dbSizeInUse) bytes count against a quota of $quota"
[ "$(size dbSizeInUse)" -gt 1000000 ] || wrong "the keys do not count"
right

#!/bin/bash
# Under etcd's names, the tools take the command lines of Kubernetes' documentation and of older runbooks.
. "$(dirname "$0")/preamble.sh"
mkdir "$T/bin" && cd "$T" || exit 1
ln -s "$(dirname "$URD")/urdutl" bin/etcdutl
ln -s "$(dirname "$URD")/urdctl" bin/etcdctl
PATH=$T/bin:$PATH
unset ETCDCTL_ENDPOINTS
# ends CODE TEXT COMMAND...
ends() {
    "${@:3}" >out 2>&1
    [ $? = "$1" ] && { [ -z "$2" ] || grep -qF -- "$2" out; } || wrong "${*:3}: $(last_words out)"
}

serve "${FIRST[@]}" --snapshot-count 1
wait_for_newest_version
# `gone` is to stay in a file until `etcdutl defrag`. The server rewrites a file if half of it is dead, so a longer value shares it.
printf '\nput gone %s\nput b %s\n\n\n' "$(openssl rand -hex 30000)" "$(openssl rand -hex 90000)" >puts
ends 0 SUCCESS etcdctl txn <puts
# This writes that file before the compaction.
ends 0 Finished etcdctl defrag
ends 0 1 etcdctl del gone
ends 0 OK etcdctl put a 1
ends 0 compacted etcdctl --physical=true compaction 4
ends 0 saved etcdctl --endpoints "127.0.0.1:$C" snapshot save backup.db
hash=$(etcdctl endpoint hashkv | cut -d, -f2 | tr -d ' ')
ends 1 "in use" etcdutl --timeout 10ms defrag --data-dir data
ends 0 OK etcdctl put b 2
stop

ends 0 "etcdutl version: 3.7" etcdutl version
ends 0 "TOTAL KEYS" etcdutl --write-out=table snapshot status backup.db
ends 0 '"revision":4' etcdctl --endpoints "127.0.0.1:$C" -w json snapshot status backup.db
ends 0 "$hash, 4, 4" etcdutl hashkv backup.db
ends 0 "{\"hash\":$hash,\"hashRevision\":4,\"compactRevision\":4}" etcdutl -w json --rev 4 hashkv data/member/snap/db
ends 0 "to one" etcdutl --data-dir one snapshot restore backup.db
ends 0 "to two" etcdctl --data-dir two --cacert unused snapshot restore backup.db
ends 0 "to default.etcd" etcdutl snap rest backup.db --skip-hash-check=true --mark-compacted=false --bump-revision 0 --data-dir ""
ends 0 "revision 5 with 2 keys" etcdutl snapshot restore data/member/snap/db --skip-hash-check --data-dir three
cp data/member/snap/urd/tree/checkpoint copy.db
ends 1 "only lists other files" etcdutl snapshot status copy.db
ends 1 "only lists other files" etcdutl snapshot restore copy.db --skip-hash-check --data-dir four
ends 1 "Error: " etcdutl snapshot status missing.db
ends 4 xml etcdutl -w xml snapshot status backup.db
ends 128 "" etcdutl snapshot restore
ends 128 "" etcdutl snapshot restore backup.db --bump-revision 1
ends 1 "urdutl export" etcdutl migrate --data-dir data --target-version 3.6

before=$(du -sb data/member/snap/urd/tree | cut -f 1)
ends 0 "" etcdutl defrag --data-dir data
[ "$(du -sb data/member/snap/urd/tree | cut -f 1)" -lt "$before" ] || wrong "the store is no smaller after defrag"
serve
ends 0 "$hash" etcdctl endpoint hashkv --rev 4
ends 0 2 etcdctl get b

for proxy in gateway:2381 grpc-proxy:2382; do
    run "$URD" "${proxy%:*}" --endpoints "127.0.0.1:$C" --listen-addr="127.0.0.1:${proxy#*:}" start
    eventually etcdctl --endpoints "127.0.0.1:${proxy#*:}" get a >out 2>&1 || wrong "$proxy: $(last_words)"
done

#!/bin/bash
# Two members take over. While one of them is down, the other goes back to etcd, and takes over again with the third, which
# leads. The first member has the former history but no other writes, so it catches up.
[ -n "$HAS_OWN_MOUNTS" ] || HAS_OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
REPLACED=$T/m0/member/urd.replaced
trap 'umount -ql "$REPLACED"; cleanup' EXIT
start_etcd() { URD=${ETCD:-etcd} start_members "$1"; }
put() { eventually at 1 put key "$1" >/dev/null 2>&1 || wrong "no put of '$1': $(last_words "$T/m1.log")"; }
has() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
has_history() { grep -q '"log":{' "$T/m$1/member/snap/urd/disk"; }
has_version() { curl -sm 5 "http://127.0.0.1:$((C + 20))/version" | grep -q "\"urdcluster\":$1}"; }
start_etcd 012 && put first && eventually has 0 first && eventually has 2 first || wrong "etcd does not serve"
end_members KILL 0 1 2

start_members 01
eventually has_history 0 2>/dev/null && put second || wrong "no takeover: $(last_words "$T/m0.log")"
end_members TERM 0 1
"${URD%/*}/urdutl" revert --data-dir "$T/m1" >"$T/out" 2>&1 || wrong "no revert: $(last_words "$T/out")"
start_etcd 12 && put third && eventually has 2 third || wrong "etcd does not serve again"
end_members KILL 1 2

start_members 12 && put fourth && eventually elect 2 && sleep 1
has_version 10 || wrong "the version is raised, so a leader of the last release would begin another history"
# Only the directory for the former data is full, so that the snapshot itself always fits.
mkdir "$REPLACED" && mount -t tmpfs -o size=200m none "$REPLACED" && fallocate -l 200m "$REPLACED/filler" || wrong "no full volume"
mkdir "$T/m0/member/wal/lost+found" && start_members 0
eventually logs 0 "cannot save this member's data in member/urd.replaced.*Free some disk space" ||
    wrong "it does not refuse the snapshot: $(last_words "$T/m0.log")"
rm "$REPLACED/filler"
eventually has 0 fourth || wrong "it does not catch up: $(last_words "$T/m0.log")"
eventually has_history 2 && end_members TERM 1 && eventually has 0 fourth || wrong "it is locked out: $(last_words "$T/m0.log")"
eventually has_version 14 || wrong "the version stays low: $(last_words "$T/m2.log")"

# The same would happen on older copies, so the member has kept its former data.
"${URD%/*}/urdutl" snapshot restore "$REPLACED/1/member/snap/db" --data-dir "$T/kept" >"$T/out" 2>&1 &&
    grep -rq second "$T/kept" || wrong "its former data are not kept: $(last_words "$T/out")"
right

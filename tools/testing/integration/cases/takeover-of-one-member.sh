#!/bin/bash
# The program of a member with --wal-dir is exchanged, and later exchanged back. Ids, members, revisions, leases, users, alarms and
# v2's keys stay. While etcd runs, or without space, Urd refuses and changes nothing. ETCD names another binary of etcd.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v "${ETCD:-etcd}") URDUTL=${URD%/*}/urdutl
FLAGS=("${FIRST[@]}" --wal-dir "$T/log" --snapshot-count 8 --strict-reconfig-check=false)
"$ETCD" --version | grep -q 'Version: 3\.[45]' && has_v2=1 && FLAGS+=(--enable-v2)
must() { "$@" >"$T/output" 2>&1 || wrong "$* fails: $(tail -n 1 "$T/output")"; }
v2() { [ -z "$has_v2" ] || curl -sm 5 "${@:2}" "http://127.0.0.1:$C/v2/keys$1"; }
files() { find "$T/data" "$T/log" -printf '%p\n' -type f -printf '%s %T@\n' | sort; }
state() {
    etcdctl get '' --from-key -w fields | grep -v RaftTerm
    etcdctl get a --rev 2
    for list in member lease user role alarm; do etcdctl $list list | sort; done
    v2 '/?recursive=true&sorted=true' | sed 's/"ttl":[0-9]*//g'
}
same_state() { state >"$T/found" 2>&1; diff "$T/expected" "$T/found" || wrong "$1 has other data"; }
answers() { etcdctl --command-timeout=1s get a >/dev/null 2>&1; }
begin() { URD=$1 member "${FLAGS[@]}"; eventually answers || wrong "$1 does not start: $(last_words)"; }
crash() { kill -9 "$pid"; wait "$pid"; } 2>/dev/null
add_learner() { etcdctl member add "l$1" --learner --peer-urls "http://127.0.0.1:$1"; }

begin "$ETCD"
must etcdctl put a 1
must etcdctl put a 2 --lease "$(etcdctl lease grant 600 | cut -d ' ' -f 2)"
must etcdctl user add ann:secret
must etcdctl role add reader
must add_learner 3001
must etcdctl member remove "$(etcdctl member list | grep :3001 | cut -d , -f 1)"
v2 /dir/old -X PUT -d value=1 -d ttl=600 >/dev/null
must add_learner 3002
add_learner 3003 >/dev/null 2>&1 && wrong "etcd takes a second learner"
v2 /new -X PUT -d value=2 >/dev/null
must curl -sfm 5 "http://127.0.0.1:$C/v3/maintenance/alarm" -d '{"action":"ACTIVATE","memberID":"7","alarm":"NOSPACE"}'
v2 /despite-the-alarm -X PUT -d value=3 >/dev/null
state >"$T/expected"

"$URD" --name m --data-dir "$T/data" "${URLS[@]}" "${FLAGS[@]}" 2>"$T/refusal" && wrong "it starts beside a running etcd"
grep -q 'etcd is still running' "$T/refusal" || wrong "beside a running etcd: $(last_words "$T/refusal")"
[ "$(ls -A "$T/data/member")" = snap ] || wrong "a refusal leaves files: $(ls -A "$T/data/member")"
crash

files >"$T/files"
mkdir "$T/small"
export SIZE=$(($(du -sk --apparent-size "$T/data/member" | cut -f 1) + 8000))k
unshare --mount bash -c 'mount -t tmpfs -o "size=$SIZE" none "$0" && cp -a --sparse=never "$0/../data/member" "$0" &&
    ! timeout 60 "$@" --data-dir "$0" && ls -A "$0/member"' "$T/small" "$URD" --name m "${URLS[@]}" "${FLAGS[@]}" >"$T/left" 2>"$T/refusal"
grep -q 'not enough free space' "$T/refusal" || wrong "without space: $(last_words "$T/refusal")"
[ "$(cat "$T/left")" = snap ] && files | cmp -s - "$T/files" || wrong "the refusal without space has changed files"

run "$ETCD" --name other --data-dir "$T/other" --wal-dir "$T/other-log" "${URLS[@]}" --initial-cluster-token other \
    --initial-advertise-peer-urls "http://127.0.0.1:$P" --initial-cluster "other=http://127.0.0.1:$P"
eventually answers || wrong "another etcd does not start"
for n in $(seq 60); do must etcdctl put foreign "$n"; done
stop
timeout 60 "$URD" --name m --data-dir "$T/data" "${URLS[@]}" "${FLAGS[@]}" --wal-dir "$T/other-log" 2>"$T/refusal"
grep -q 'this database does not know' "$T/refusal" || wrong "with the log of another cluster: $(last_words "$T/refusal")"

begin "$URD"
same_state Urd
[ -f "$T/data/member/etcd/snap/db" ] && ls "$T"/log/.etcd/*.wal >/dev/null || wrong "etcd's files are not kept"
must etcdctl alarm disarm
must etcdctl put b 'written to Urd'
v2 /later -X PUT -d value=4 >/dev/null
state >"$T/expected"
"$URDUTL" revert --data-dir "$T/data" --wal-dir "$T/log" 2>/dev/null && wrong "a running member is reverted"
crash
URD=$ETCD member "${FLAGS[@]}"
eventually eval '! runs' || wrong "etcd starts on the directory of Urd"

"$URDUTL" revert --data-dir "$T/data" 2>&1 | grep -q 'give the --wal-dir' || wrong "a revert does not ask for --wal-dir"
must "$URDUTL" revert --data-dir "$T/data" --wal-dir "$T/log"
[ -z "$has_v2" ] || grep -q 'v2 keys' "$T/output" || wrong "a revert does not warn of v2's keys"
must "$URDUTL" revert --data-dir "$T/data" --wal-dir "$T/log"
begin "$ETCD"
same_state "etcd after the way back"
must etcdctl snapshot save "$T/backup"
must etcdctl put b 'after the backup'
stop
begin "$URD"
[ "$(etcdctl get b --print-value-only)" = 'after the backup' ] || wrong "the second take-over lacks a write"
stop

# The usual runbook, which knows nothing of --wal-dir.
must "${ETCDUTL:-etcdctl}" snapshot restore "$T/backup" --name m "${FIRST[@]}" --data-dir "$T/restored"
rm -r "$T/data/member" && mv "$T/restored/member" "$T/data"
begin "$URD"
[ "$(etcdctl get b --print-value-only)" = 'written to Urd' ] || wrong "the restore has no effect"

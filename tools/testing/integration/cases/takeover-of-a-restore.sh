#!/bin/bash
# A backup is restored for three members by etcd's tool, and Urd starts on the directories. Later the leader is killed with an
# uncommitted entry that etcd cannot have: the others go back to etcd first, and then it drops that entry. At last etcd adds a
# member, which has had no time to catch up when all four change to Urd.
#
# Variables: ETCD and ETCDUTL for other binaries of etcd.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v "${ETCD:-etcd}") URDUTL=${URD%/*}/urdutl
ctl() { ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10 * $1)) etcdctl --command-timeout=2s "${@:2}"; }
start() { URD=$1 one_of_three "$2" --strict-reconfig-check=false "${@:3}"; of[$2]=$pid; }
end() { kill "-$1" "${of[$2]}"; wait "${of[$2]}"; } 2>/dev/null
put() { ctl "$1" put "$2" 1 >/dev/null 2>&1; }
has_keys() { [ "$(ctl "$1" get '' --from-key --keys-only 2>/dev/null | xargs)" = "$2" ]; }
all_have() { for n in "${!of[@]}"; do eventually has_keys "$n" "$1" || wrong "member $n of $2 has other keys: $(last_words "$T/m$n.log")"; done; }
find_leader() { for leader in 0 1 2; do ctl $leader endpoint status -w fields | awk '/"MemberID"/ { own = $3 } /"Leader"/ { exit own "" != $3 "" }' && return; done; false; }
revert() { "$URDUTL" revert --data-dir "$T/m$1" "${@:2}" >"$T/output" 2>&1; }

URD=$ETCD serve "${FIRST[@]}"
{ etcdctl --command-timeout=30s put a 1 && etcdctl snapshot save "$T/backup"; } >/dev/null 2>&1 || wrong "etcd makes no backup"
stop
for n in 0 1 2; do
    "${ETCDUTL:-etcdctl}" snapshot restore "$T/backup" --name m$n --data-dir "$T/m$n" --initial-cluster "$THREE" \
        --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10 * n))" >"$T/output" 2>&1 || wrong "$(last_words "$T/output")"
    start "$URD" $n
done
eventually put 2 b || wrong "the restored members do not serve: $(last_words "$T/m2.log")"
all_have 'a b' Urd

# The leader steps down about a second after the others are gone. On a slow machine the request may come later than that.
has_uncommitted() {
    eventually eval 'put 0 b && find_leader' || wrong "Urd has no leader"
    others=($(((leader + 1) % 3)) $(((leader + 2) % 3)))
    for n in "${others[@]}"; do end KILL "$n"; done
    ctl $leader role add uncommitted >/dev/null 2>&1
    end KILL $leader
    grep -rqa uncommitted "$T/m$leader/member/wal" && return
    for n in 0 1 2; do start "$URD" $n; done
    false
}
eventually has_uncommitted || wrong "no leader has logged the request"
! revert $leader && grep -q -- --drop-uncommitted "$T/output" || wrong "revert with an uncommitted entry: $(last_words "$T/output")"
for n in "${others[@]}"; do
    revert "$n" || wrong "member $n cannot go back: $(last_words "$T/output")"
    start "$ETCD" "$n"
done
eventually put "${others[0]}" c || wrong "two members of etcd do not serve: $(last_words "$T/m${others[0]}.log")"
revert $leader --drop-uncommitted || wrong "the entry is not dropped: $(last_words "$T/output")"
start "$ETCD" $leader
all_have 'a b c' etcd
[ -z "$(ctl $leader role list)" ] || wrong "the dropped entry has an effect"

# The new member has a log, and no entry in it: it listens at another address than the leader sends to.
new=http://127.0.0.1:$((P + 30))
# A request that has timed out may be applied.
add() { ctl 0 member add m3 --peer-urls $new || ctl 0 member list | grep "$new"; }
eventually add >/dev/null 2>&1 || wrong "etcd adds no member"
joining=(--initial-cluster "$THREE,m3=$new" --initial-cluster-state existing)
start "$ETCD" 3 "${joining[@]}" --listen-peer-urls "http://127.0.0.1:$((P + 40))"
eventually [ -d "$T/m3/member/wal" ] || wrong "the new member does not start: $(last_words "$T/m3.log")"
for n in 3 0 1 2; do end KILL $n; done
start "$URD" 3
eventually grep -q 'has no data yet, and is waiting' "$T/m3.log" || wrong "the new member does not wait: $(last_words "$T/m3.log")"
for n in 0 1 2; do start "$URD" $n; done
all_have 'a b c' "Urd with a new member"

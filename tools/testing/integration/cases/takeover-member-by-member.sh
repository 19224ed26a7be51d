#!/bin/bash
# The programs of three members are exchanged one by one. A member waits while most others run etcd, says so, and can go back. The
# last member has uncommitted entries of etcd, among them a change of the members, which never take effect.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v "${ETCD:-etcd}") URDUTL=${URD%/*}/urdutl
ctl() { ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10 * $1)) etcdctl --command-timeout=2s "${@:2}"; }
start() { URD=$1 one_of_three "$2" --strict-reconfig-check=false --pre-vote; of[$2]=$pid; }
end() { kill "-$1" "${of[$2]}"; wait "${of[$2]}"; } 2>/dev/null
put() { ctl "$1" put "$2" 1 >/dev/null 2>&1; }
has_keys() { [ "$(ctl "$1" get '' --from-key --keys-only 2>/dev/null | xargs)" = "$2" ]; }
waits_for_etcd() { curl -sm 2 "http://127.0.0.1:$((C + 2))/readyz" | grep -q 'still runs etcd'; }
find_leader() { for leader in 0 1 2; do ctl $leader endpoint status -w fields | awk '/"MemberID"/ { own = $3 } /"Leader"/ { exit own "" != $3 "" }' && return; done; false; }
has_logged() { grep -qa "$1" "$T/m$leader/member/wal/"*.wal; }

for n in 0 1 2; do start "$ETCD" $n; done
eventually put 0 a || wrong "etcd does not start"
end KILL 0
database=$(stat -c %i "$T/m0/member/snap/db")
start "$URD" 0
eventually put 1 b || wrong "two members of etcd do not go on"
eventually waits_for_etcd || wrong "/readyz does not say what the member waits for"
eventually grep -q 'still runs etcd' "$T/m0.log" || wrong "the log does not say what the member waits for"
end TERM 0
"$URDUTL" revert --data-dir "$T/m0" >/dev/null || wrong "a member that never had a leader cannot go back"
[ "$(stat -c %i "$T/m0/member/snap/db")" = "$database" ] || wrong "etcd has not got its own files back"
start "$ETCD" 0
for n in 0 1 2; do eventually has_keys $n 'a b' || wrong "member $n of etcd does not catch up: $(last_words "$T/m$n.log")"; done

eventually find_leader || wrong "etcd has no leader"
others=($(((leader + 1) % 3)) $(((leader + 2) % 3)))
kill -9 "${of[others[0]]}" "${of[others[1]]}"
# The leader takes both for about a second. On a slow machine it may have stepped down before.
put $leader uncommitted &
ctl $leader member add never --learner --peer-urls http://127.0.0.1:3001 >/dev/null 2>&1
wait $!
has_logged uncommitted && has_logged 127.0.0.1:3001 || echo "the leader has not logged both requests"

for n in "${others[@]}"; do start "$URD" "$n"; done
eventually put "${others[0]}" c || wrong "two members of Urd do not serve: $(last_words "$T/m${others[0]}.log")"
end KILL $leader
start "$URD" $leader
for n in 0 1 2; do
    eventually has_keys $n 'a b c' || wrong "member $n has other keys: $(ctl $n get '' --from-key --keys-only 2>&1 | xargs)"
    [ "$(ctl $n --command-timeout=30s member list | wc -l)" = 3 ] || wrong "member $n has applied an uncommitted change of the members"
done

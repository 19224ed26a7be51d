#!/bin/bash
# Three members of etcd become members that carry it, one by one. They switch to Urd and back by one command each, under writes,
# deletions and compactions. A member that is down follows later, in both directions. The former etcd then works again.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v "${ETCD:-etcd}") URDCTL=${URD%/*}/urdctl
ALL=127.0.0.1:$C,127.0.0.1:$((C + 10)),127.0.0.1:$((C + 20))
ctl() { ETCDCTL_ENDPOINTS=$ALL "$URDCTL" "$@"; }
carry() { start_members "$1" --carried-etcd "$ETCD" --shards 1 --pre-vote "${@:2}"; }
is_ready() { ctl takeover status >"$T/status" 2>&1; }
all_run() { is_ready && [ "$(grep -c "^m.: runs $1 .*, ready$" "$T/status")" = 3 ]; }
write() {
    local old=1
    for ((n = 0; ; n++)); do
        ! ctl --command-timeout 2s put "key/$n" value || echo "key/$n" >>"$T/acknowledged"
        ((n % 2)) && ctl put gone/$n value || ctl del gone/$((n - 1))
        ((n % 20)) || { ctl compaction "$old"; old=$(revision); }
        # Without a pause, the starts of urdctl take a whole CPU.
        sleep 0.05
    done
} >/dev/null 2>&1
revision() { ctl get key --write-out json | grep -oP '"revision":\K\d+'; }
are_equal() {
    [ "$(ctl endpoint hashkv --rev "$(revision)" | tee "$T/hashes" | cut -d, -f2 | uniq -c | awk '{ print $1 }')" = 3 ]
} 2>/dev/null
# Ends a step: all members run this program, and have all acknowledged keys and the lease.
check() {
    eventually all_run "$1" || wrong "$2: $(cat "$T/status")"
    has_all_keys "$2"
}
has_all_keys() {
    sort "$T/acknowledged" >"$T/expected"
    for n in 0 1 2; do
        eventually at $n get --prefix key/ --keys-only >"$T/keys" 2>/dev/null || wrong "$1: member $n does not serve"
        [ -z "$(sort "$T/keys" | comm -13 - "$T/expected")" ] || wrong "$1: member $n lacks acknowledged keys"
    done
    eventually are_equal || wrong "$1: the members differ: $(cat "$T/hashes")"
    ctl lease timetolive --keys "$lease" | grep -q leased || wrong "$1: the lease has lost its key"
}

URD=$ETCD start_members 012 --pre-vote
eventually ctl put first value >/dev/null 2>&1 || wrong "etcd does not start"
lease=$(ctl lease grant 1000 | awk '{ print $2 }')
ctl put --lease "$lease" leased value >/dev/null
write &
pids+=($!)
eventually test -s "$T/acknowledged"

end_members KILL 0
carry 0
eventually at 0 get first >/dev/null 2>&1
has_reports() { ! is_ready && grep -q '^m0: runs etcd.*, ready' "$T/status" && grep -q 'FAILED: flags' "$T/status"; }
end_members KILL 1
carry 1 --reset-when-removed
eventually has_reports && grep -q '^m2: no report' "$T/status" || wrong "the status is: $(cat "$T/status")"
! ctl takeover --force >/dev/null 2>&1 || wrong "a minority is ordered to switch"
ticket=$(ctl takeover status -w json 2>/dev/null | grep -oP '"ticket":\K\d+' | head -n 1)
ctl role add "$(printf 'urd-takeover-urd-%08x' "$ticket")" >/dev/null && sleep 3 && ! logs 0 'killing etcd' || wrong "a minority obeys an order"
ctl role delete "$(ctl role list)" >/dev/null || wrong "the order cannot be cancelled"
ctl del --prefix urd-takeover/ >/dev/null && eventually has_reports || wrong "deleted reports do not come back"
for n in 1 2; do
    end_members KILL $n
    carry $n
    eventually at $n get first >/dev/null 2>&1
done
eventually all_run etcd
# This compaction outdates the conversions.
ctl del gone/ --prefix >/dev/null && ctl compaction "$(revision)" >/dev/null
sleep 2
check etcd "all carry etcd"

ctl takeover >"$T/out" 2>&1 || wrong "takeover: $(cat "$T/out")"
check Urd "after the takeover"
kill -0 "${pid_of[@]}" && ! logs 0 'all of etcd.s data again' || wrong "a member has ended, or has not converted ahead"
ctl takeover revert >"$T/out" 2>&1 || wrong "revert: $(cat "$T/out")"
check etcd "after the revert"

has_no_report() { ! is_ready && grep -q "^m$1: no report" "$T/status" && [ "$(grep -c ', ready$' "$T/status")" = 2 ]; }
end_members KILL 2
! ctl takeover >/dev/null 2>&1 || wrong "a member that has just died is not noticed"
eventually has_no_report 2
ctl takeover --force >"$T/out" 2>&1 || wrong "takeover without a member: $(cat "$T/out")"
ctl del --prefix urd-takeover/ >/dev/null
carry 2
check Urd "a late member follows to Urd"

end_members KILL 1
eventually has_no_report 1
ctl takeover revert --force >"$T/out" 2>&1 || wrong "revert without a member: $(cat "$T/out")"
for n in 0 2; do
    end_members KILL $n
    # The carried etcd ends a moment after its parent.
    eventually eval "! ss -Hlt 'sport = $((P + 10 * n)) or sport = $((C + 10 * n))' | grep -q ." || wrong "etcd survives its carrier"
    URD=$ETCD start_members $n --pre-vote
done
eventually at 0 get first >/dev/null 2>&1 || wrong "the former etcd does not work: $(last_words "$T/m0.log")"
eventually eval '! is_ready && [ "$(grep -c "no report" "$T/status")" = 3 ]'
carry 1
eventually eval 'is_ready; grep -q "^m1: runs etcd" "$T/status"' || wrong "a late member does not follow to etcd: $(cat "$T/status")"
has_all_keys "a late member follows to etcd"
right

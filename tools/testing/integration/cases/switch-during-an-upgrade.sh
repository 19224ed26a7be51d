#!/bin/bash
# A standby keeps following during a rolling upgrade, and can switch once that is complete.
. "$(dirname "$0")/preamble.sh"
[ -x "${URD_LAST_RELEASE:-}" ] || untried "it needs the last release"
source=--migrate-from=http://127.0.0.1:$((C + 30))
start_members 3 --initial-cluster="m3=http://127.0.0.1:$((P + 30))"
URD=$URD_LAST_RELEASE start_members 012 "$source"
for n in 0 1 2; do
    eventually are_ready 0 1 2 && eventually at $n put key $n 2>/dev/null || wrong "no write before the upgrade of m$n"
    end_members TERM $n
    start_members $n "$source"
done

eventually are_ready 0 1 2 || wrong "the upgraded members are not ready"
end_members TERM 1 2
doubts_its_status() { grep -q 'may be out of date' <(at 0 migrate status); }
eventually doubts_its_status || wrong "a member without a quorum trusts its status"

# The alarm of an abandoned attempt is disarmed although the leader cannot reach the source.
start_members 1 "$source"
start_members 2 --migrate-from=http://127.0.0.1:1 --leader-priority=2
eventually elect 2 || wrong "m2 does not lead"
attempt=$((0x7377 << 48 | 1 << 24))
curl -fs "127.0.0.1:$((C + 30))/v3/maintenance/alarm" -d "{\"action\":1,\"alarm\":2,\"memberID\":\"$attempt\"}" || wrong "no alarm"
eventually at 3 put key 2 2>/dev/null || wrong "the source stays blocked"
end_members TERM 2
start_members 2 "$source"

eventually at 0 migrate finish || wrong "no switch after the upgrade"
[ "$(at 0 get key --print-value-only)" = 2 ] || wrong "the key is lost"
right

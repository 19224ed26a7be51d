#!/bin/bash
# A standby of release 0.3.0 keeps following during a rolling upgrade, and refuses to switch until that is complete.
. "$(dirname "$0")/preamble.sh"
[ -x "${URD_FOURTH_RELEASE:-}" ] || untried "the fourth release is not built: run tools/testing/released.sh fourth"
source=--migrate-from=http://127.0.0.1:$((C + 30))
start_members 3 --initial-cluster="m3=http://127.0.0.1:$((P + 30))"
URD=$URD_FOURTH_RELEASE start_members 012 "$source"
is_refused() { grep -q 'upgrade all members; etcd was not stopped' <(at 0 migrate finish 2>&1); }
for n in 0 1 2; do
    eventually are_ready 0 1 2 && eventually at $n put key $n 2>/dev/null || wrong "no write before the upgrade of m$n"
    [ $n != 2 ] || eventually is_refused || wrong "a switch with mixed releases is not refused"
    end_members TERM $n
    start_members $n "$source"
done
eventually at 0 migrate finish || wrong "no switch after the upgrade"
[ "$(at 0 get key --print-value-only)" = 2 ] || wrong "the key is lost"
right

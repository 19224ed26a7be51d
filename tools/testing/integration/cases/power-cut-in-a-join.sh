#!/bin/bash
# Both members lose power while a cluster grows from one to two. The cluster needs the joiner, and starts with the same flags.
. "$(dirname "$0")/../power-cuts/steps.sh"
PATIENT=--election-timeout=500
boot_alone && serves 0 && put 0 before
wait_for_newest_version
at 0 member add m1 --peer-urls "http://127.0.0.1:$((P + 10))" >/dev/null || wrong "the member is not added"
end_members TERM 0

boot_both() {
    boot_alone
    eventually curl -fsm 3 -o /dev/null "http://127.0.0.1:$P/members" || wrong "m0 does not start: $(last_words "$T/m0.log")"
    boot 1 --initial-cluster "${THREE%,*}" --initial-cluster-state existing --wal-dir "$DISK/wal"
    serves 1
}
steps() {
    boot_both && put 1 after
    end_members TERM 0 1
}
check() { boot_both && has_all_puts 1; }
cut_power

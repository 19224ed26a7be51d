#!/bin/bash
# A restore that a power cut has interrupted is complete, or can be repeated. Its first start moves the log to --wal-dir.
. "$(dirname "$0")/../power-cuts/steps.sh"
boot_alone && serves 0 && put 0 before
at 0 snapshot save "$T/snapshot" >/dev/null 2>&1 || wrong "no snapshot"
end_members TERM 0
rm -r "$DISK/m0"

restore() {
    "$URDUTL" snapshot restore "$T/snapshot" --data-dir "$DISK/m0" --name m0 --initial-cluster "${THREE%%,*}" \
        --initial-advertise-peer-urls "http://127.0.0.1:$P" >"$T/out" 2>&1
}
steps() {
    restore && acknowledge restore || wrong "no restore: $(last_words "$T/out")"
    boot_alone --wal-dir "$DISK/wal" && serves 0 && put 0 after
    end_members TERM 0
}
check() {
    was_acknowledged restore || restore
    boot_alone --wal-dir "$DISK/wal" && serves 0 && has_all_puts 0
}
cut_power

#!/bin/bash
# Three members lose power while they form a cluster. They start again, and a restore of one directory has the writes made there.
. "$(dirname "$0")/../power-cuts/steps.sh"
PATIENT=--election-timeout=500
boot_all() { boot 0 && boot 1 && boot 2 && serves 0 && serves 1 && serves 2; }
steps() {
    boot_all && put 0 first && put 0 second
    end_members TERM 0 1 2
}
check() {
    if was_acknowledged put-first; then
        rm -rf "$T/restored"
        "$URDUTL" snapshot restore "$DISK/m0/member/snap/db" --skip-hash-check --data-dir "$T/restored" >"$T/out" 2>&1 ||
            wrong "no restore: $(last_words "$T/out")"
        boot_alone --data-dir "$T/restored" && serves 0 && has_all_puts 0
        end_members KILL 0
    fi
    boot_all && has_all_puts 1
}
cut_power

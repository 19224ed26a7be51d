#!/bin/bash
# After a power cut, --restore-from still gives the data of the backup, and reuses no revision.
. "$(dirname "$0")/../power-cuts/steps.sh"
boot_alone && serves 0 && put 0 before
at 0 snapshot save "$T/snapshot" >/dev/null 2>&1 || wrong "no snapshot"
end_members TERM 0
rm -r "$DISK/m0"

steps() {
    boot_alone --restore-from "$T/snapshot" && serves 0 && put 0 after
    end_members TERM 0
}
check() {
    boot_alone --restore-from "$T/snapshot" && serves 0 && has_all_puts 0
    at 0 get before --rev 3 2>&1 | grep -q compacted || wrong "the next revision is not skipped"
}
cut_power

#!/bin/bash
# After a power cut in a first start, a stop or a restart, the same flags start the member with its writes.
. "$(dirname "$0")/../power-cuts/steps.sh"
steps() {
    for key in first second; do
        boot_alone && serves 0 && put 0 $key
        end_members TERM 0
    done
}
check() { boot_alone && serves 0 && has_all_puts 0; }
cut_power

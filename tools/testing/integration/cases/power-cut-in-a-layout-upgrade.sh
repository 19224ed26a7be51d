#!/bin/bash
# The directories of releases 0.1.0 and 0.2.0 keep their data if the power is cut while their files move.
. "$(dirname "$0")/../power-cuts/steps.sh"
read_all() { at 0 --user root:secret --command-timeout 60s get /small/ --prefix >"$1" && [ -s "$1" ]; }
steps() {
    boot_alone && serves 0 && read_all "$T/expected" || wrong "the data cannot be read"
    end_members TERM 0
}
check() { boot_alone && serves 0 && read_all "$T/found" && cmp "$T/expected" "$T/found"; }
unpack() {
    rm -rf "$DISK/m0"
    zstd -qdc "$(dirname "$0")/../suite/data/$1.tar.zst" | tar -x -C "$DISK" killed && mv "$DISK/killed" "$DISK/m0" ||
        wrong "cannot unpack $1"
}
unpack 09a1923
cut_power
unpack a52e3c81
cut_power

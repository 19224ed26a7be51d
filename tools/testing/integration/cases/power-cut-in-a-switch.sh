#!/bin/bash
# A carrier loses power while it switches from etcd to Urd and back. It starts one of the two, with all writes.
. "$(dirname "$0")/../power-cuts/steps.sh"
ETCD=$(command -v "${ETCD:-etcd}") PATIENT=--election-timeout=500
URD=$ETCD boot_alone && serves 0 && put 0 before
end_members TERM 0

switch() { "${URD%/*}/urdctl" takeover "$@" >"$T/out" 2>&1; }
steps() {
    boot_alone --carried-etcd "$ETCD" && serves 0
    eventually switch && put 0 with-urd && eventually switch revert && put 0 with-etcd || wrong "no switch: $(cat "$T/out")"
    end_members TERM 0
}
check() {
    boot_alone --carried-etcd "$ETCD" && serves 0 && has_all_puts 0
    end_members TERM 0
}
cut_power

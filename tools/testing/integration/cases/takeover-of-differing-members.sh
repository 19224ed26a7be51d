#!/bin/bash
# etcd's members differ before an in-place migration. A minority takes the majority's data, and without a majority the cluster
# raises CORRUPT.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v etcd) || untried "etcd is not installed"

has_value() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
is_marked() { [ -e "$T/m$1/member/snap/urd/uncompared" ]; }
has_compared() { at 0 put another key >/dev/null 2>&1 && ! is_marked "$1"; }
write_if_changed() { printf 'value("key") = "written-2"\n\nput extra key\n\n\n' | at 2 txn 2>/dev/null | grep -q SUCCESS; }
has_alarm() { at 0 alarm list 2>/dev/null | grep -q CORRUPT; }

URD=$ETCD start_members 012
eventually at 0 put key written-0 >/dev/null 2>&1 || wrong "etcd takes no write"
for n in 0 1 2; do eventually has_value $n written-0 || wrong "etcd's m$n lacks the write"; done
for n in 0 1 2; do end_members TERM $n; done
mkdir "$T/etcd" && cp -a "$T"/m[012] "$T/etcd"

# Changes the value in the databases of these members, whose pages have no checksums, and migrates.
migrate_with_changes() {
    local n
    for n; do sed -i "s/written-0/written-$n/" "$T/m$n/member/snap/db"; done
    URD=$ETCD start_members 012
    # A transaction that succeeds only on m2 puts that member one revision ahead.
    eventually write_if_changed || wrong "etcd's m2 does not differ"
    # The logs must be equally long, or a snapshot could hide the difference.
    for n in 0 1 2 0 1; do eventually at $n get key >/dev/null 2>&1 || wrong "etcd's m$n does not serve"; done
    end_members KILL 0 1 2
    start_members 012
}

migrate_with_changes 2
for n in 0 1 2; do
    eventually has_value $n written-0 || wrong "m$n keeps other data than the majority: $(last_words "$T/m$n.log")"
done
logs 2 'differ from those of the majority' || wrong "m2 has not found the difference"
is_marked 0 || wrong "m0 is sure of its data before any write"
for n in 0 1; do
    eventually has_compared $n || wrong "m$n does not finish its comparison: $(last_words "$T/m$n.log")"
    logs $n 'restarting for the repair' && wrong "m$n has replaced the majority's data"
done
has_alarm && wrong "an alarm is raised despite a majority"

end_members KILL 0 1 2
rm -r "$T"/m[012] && mv "$T"/etcd/* "$T"
migrate_with_changes 1 2
eventually has_alarm || wrong "three different members raise no alarm"
for n in 0 1 2; do
    [ "$(at $n get key --consistency s --print-value-only)" = "written-$n" ] || wrong "m$n has lost its data"
done
right

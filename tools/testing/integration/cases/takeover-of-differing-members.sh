#!/bin/bash
# etcd's members differ before an in-place migration. A minority takes the majority's data, and without a majority the cluster
# raises CORRUPT.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
# shellcheck disable=SC2015 # `wrong` applies if any step fails.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v etcd) || untried "etcd is not installed"

has_value() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
is_confirmed() { [ -e "$T/m$1/member/snap/urd/compared" ]; }
write_if_changed() { printf 'value("key") = "written-2"\n\nput extra key\n\n\n' | at 2 txn 2>/dev/null | grep -q SUCCESS; }
has_version() { curl -sm 3 "http://127.0.0.1:$((C + 10 * $1))/version" | grep -q '"etcdcluster":"3\.[1-9]'; }
has_alarm() { at 0 alarm list 2>/dev/null | grep -q CORRUPT; }

URD=$ETCD start_members 012
# These calls cannot be repeated after a timeout.
patiently() { at 0 --command-timeout 60s "$@" >/dev/null; }
for n in 0 1 2; do eventually at $n get key >/dev/null 2>&1 || wrong "etcd's m$n does not start"; done
patiently role add role-0 && patiently lease grant 123456789 && patiently lease grant 70 || wrong "etcd takes no role or lease"
patiently user add user:secret || wrong "etcd takes no user"
eventually at 0 put key written-0 >/dev/null 2>&1 || wrong "etcd takes no write"
for n in 0 1 2; do eventually has_value $n written-0 || wrong "etcd's m$n lacks the write"; done
# etcd logs its cluster version at some point, which must not be between two stops.
for n in 0 1 2; do eventually has_version $n || wrong "etcd's m$n has no cluster version"; done
for n in 0 1 2; do end_members TERM $n; done
# Since etcd 3.5, all members store a password with the same salt.
LC_ALL=C sed -i -E "s/(\\\$2a\\\$10\\\$).{53}/\\1$(printf '%53s' digest-0)/g" "$T"/m[012]/member/snap/db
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
for n in 0 1; do
    eventually is_confirmed $n || wrong "m$n does not finish its comparison: $(last_words "$T/m$n.log")"
    logs $n 'restarting for the repair' && wrong "m$n has replaced the majority's data"
done
eventually at 0 put another key >/dev/null 2>&1 || wrong "an alarm stays despite a majority"

begin_again() { end_members KILL 0 1 2 && rm -r "$T"/m[012]* && cp -a "$T"/etcd/* "$T"; }
# The keys are equal, but a role's name, a password or a lease's TTL is not. The alarm lasts until the third member has started.
for change in s/role-0/role-1/g s/digest-0/digest-1/g 's/\x95\x9a\xef\x3a/\x95\x9a\xef\x3b/g' 's/\([\x80-\xff]\{7\}[\x01-\x7f]\x10\)\x46/\1\x42/g'; do
    begin_again
    LC_ALL=C sed -i "$change" "$T/m0/member/snap/db"
    start_members 01
    eventually has_alarm || wrong "two members that differ by $change raise no alarm"
    start_members 2
    eventually is_confirmed 0 && logs 0 'restarting for the repair' || wrong "m0 keeps its data: $(last_words "$T/m0.log")"
    eventually at 0 put another key >/dev/null 2>&1 || wrong "the alarm stays after the repair"
done

begin_again
migrate_with_changes 1 2
eventually has_alarm || wrong "three different members raise no alarm"
for n in 0 1 2; do
    [ "$(at $n get key --consistency s --print-value-only)" = "written-$n" ] || wrong "m$n has lost its data"
done
right

#!/bin/bash
# etcd's members differ only in ways that healthy members can. The migration raises no alarm, and repairs nothing.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
# shellcheck disable=SC2015 # `wrong` applies if any step fails.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v etcd) || untried "etcd is not installed"

is_confirmed() { [ -e "$T/m$1/member/snap/urd/compared" ]; }
has_stored() { grep -qa "$2" "$T/m$1/member/snap/db"; }
is_enabled() { at "$1" get key --consistency s 2>&1 | grep -q 'user name is empty'; }
migrate() {
    rm "$T"/m?.log
    start_members 01
    start_members 2 --election-timeout 50000
    for n in 0 1 2; do eventually is_confirmed $n || wrong "$1: m$n does not finish its comparison: $(last_words "$T/m$n.log")"; done
    grep -hE 'contradict|CORRUPT|need a repair' "$T"/m?.log >"$T/out" && wrong "$1: healthy data count as damaged: $(last_words "$T/out")"
    eventually is_enabled 1 || wrong "$1: m1 requires no login"
    end_members KILL 0 1 2
}

# m2 raises the lease's TTL to 75 seconds, and the others leave it at 70.
URD=$ETCD start_members 0 --bcrypt-cost 4 --election-timeout 40000
URD=$ETCD start_members 1 --bcrypt-cost 4
URD=$ETCD start_members 2 --bcrypt-cost 4 --election-timeout 50000
eventually at 0 put key first >/dev/null 2>&1 && eventually elect 0 || wrong "etcd's m0 does not lead"
{ at 0 lease grant 70 && at 0 user add root:secret && at 0 user grant-role root root && at 0 put key last-write; } >"$T/out" 2>&1 ||
    wrong "etcd takes no lease or user: $(last_words "$T/out")"
for n in 0 1 2; do eventually has_stored $n last-write || wrong "etcd's m$n lacks the write"; done

# m1 misses that authentication is enabled, which changes neither the auth revision nor the index in the database of etcd 3.4.
end_members KILL 1
at 0 auth enable >/dev/null && eventually is_enabled 2 || wrong "etcd does not enable authentication"
end_members KILL 0 2
mkdir "$T/etcd" && cp -a "$T"/m[012] "$T/etcd"
migrate "m1 gets the entry"

rm -r "$T"/m[012] && mv "$T"/etcd/* "$T"
URD=$ETCD start_members 02
eventually at 0 --user root:secret put key later-write >/dev/null 2>&1 || wrong "etcd takes no write with a login"
for n in 0 2; do eventually has_stored $n later-write || wrong "etcd's m$n lacks the write"; done
end_members KILL 0 2
migrate "m1 gets a snapshot"
right

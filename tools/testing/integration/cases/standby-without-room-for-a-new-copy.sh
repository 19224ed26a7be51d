#!/bin/bash
# A standby keeps its data until its disk has room for a new copy of a source that has grown.
[ -n "${HAS_OWN_MOUNTS:-}" ] || HAS_OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
alone() { start_members "$1" --initial-cluster="m$1=http://127.0.0.1:$((P + 10 * $1))" "${@:2}"; }
start_standby() { alone 1 --migrate-from="http://127.0.0.1:$C"; }
prints() { grep -q -- "$1" <(at "${@:2}" 2>&1); }
mkdir "$T/m1" && mount -t tmpfs -o size=1G,mode=700 none "$T/m1" || untried "it needs to mount a file system"
trap 'umount --lazy "$T/m1"; cleanup' EXIT
URD=etcd alone 0
eventually at 0 put key old 2>/dev/null || wrong "etcd does not start"
start_standby
eventually prints old 1 get key || wrong "no copy"
end_members TERM 1

for n in {1..60}; do head -c 750000 /dev/urandom | base64 | at 0 put "large$n"; done
at 0 put key new && at 0 compaction 50 || wrong "no compaction"
mount -o "remount,size=$(($(du -sm "$T/m1" | cut -f 1) + 180))M" "$T/m1"
# Skipping the save must not skip the check.
touch "$T/m1/member/snap/urd/former-copy-2.db"
start_standby
eventually prints 'on every member: free that much' 1 migrate status || wrong "$(at 1 migrate status)"
eventually prints 'lacks the disk space to copy' 1 doctor || wrong "$(at 1 doctor)"
prints old 1 get key --consistency=s || wrong "the copy is gone"
mount -o remount,size=1G "$T/m1"
eventually prints new 1 get key || wrong "no new copy: $(at 1 migrate status)"
! prints 'free that much' 1 migrate status || wrong "a resolved error is still shown"
right

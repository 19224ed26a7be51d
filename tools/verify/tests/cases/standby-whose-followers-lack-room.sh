#!/bin/bash
# A standby keeps its data until a majority has room for a new copy, even if its leader has.
[ -n "${HAS_OWN_MOUNTS:-}" ] || HAS_OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
start_standby() { start_members 012 --migrate-from="http://127.0.0.1:$((C + 30))"; }
prints() { grep -q -- "$1" <(at "${@:2}" 2>&1); }
trap 'umount --lazy "$T/m1" "$T/m2"; cleanup' EXIT
for disk in "$T/m1" "$T/m2"; do
    mkdir "$disk" && mount -t tmpfs -o size=1G,mode=700 none "$disk" || untried "it needs to mount a file system"
done
URD=etcd start_members 3 --initial-cluster="m3=http://127.0.0.1:$((P + 30))"
eventually at 3 put key old 2>/dev/null || wrong "etcd does not start"
start_standby
for n in 0 1 2; do eventually prints old "$n" get key || wrong "no copy at member $n"; done
end_members TERM 0 1 2

for n in {1..60}; do head -c 750000 /dev/urandom | base64 | at 3 put "large$n"; done
at 3 put key new && at 3 compaction 50 || wrong "no compaction"
for disk in "$T/m1" "$T/m2"; do mount -o "remount,size=$(($(du -sm "$disk" | cut -f 1) + 180))M" "$disk"; done
start_standby
eventually elect 0 || wrong "member 0 does not lead"
eventually prints 'on every member: free that much' 0 migrate status || wrong "$(at 0 migrate status)"
prints old 0 get key --consistency=s || wrong "the copy is gone"
mount -o remount,size=1G "$T/m1"
eventually prints new 0 get key || wrong "no new copy: $(at 0 migrate status)"
right

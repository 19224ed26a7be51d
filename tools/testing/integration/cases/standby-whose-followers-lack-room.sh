#!/bin/bash
# A new copy fills the disks of a standby's followers. The standby keeps its data, and can take over with them. With room, it goes on.
[ -n "${HAS_OWN_MOUNTS:-}" ] || HAS_OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
# Each copy takes a build for tests about ten seconds of CPU, which it shares with other tests.
WAIT_SECONDS=180
# Each election makes the copy start again.
PATIENT=--election-timeout=5000
start_standby() { start_members 012 --migrate-from="http://127.0.0.1:$((C + 30))"; }
prints() { grep -q -- "$1" <(at "${@:2}" 2>&1); }
# shellcheck disable=SC2317 # `eventually` calls it.
followers_lack_room() { elect 0 && prints 'free that much, starting with the members whose' 0 migrate status; }
# Lets the source compact past the standby, after it has grown by more than the followers have room for.
outgrow_standby() {
    # Files that the members would delete later must not add to their room.
    for n in 1 2; do at "$n" defrag --command-timeout 60s >/dev/null || wrong "no defragmentation"; done
    end_members TERM 0 1 2
    find "$T/m1" "$T/m2" -name '*.spare' -delete
    for n in {1..100}; do head -c 1400000 /dev/urandom | at 3 put "$1$n" >/dev/null; done
    at 3 put key "$1" && at 3 compaction "$(at 3 get key -w json | grep -oP '"revision":\K\d+')" || wrong "no compaction"
    for disk in "$T/m1" "$T/m2"; do mount -o "remount,size=$(($(du -sm "$disk" | cut -f 1) + 140))M" "$disk"; done
    start_standby
    eventually followers_lack_room || wrong "$(at 0 migrate status)"
}
trap 'umount --lazy "$T/m1" "$T/m2"; cleanup' EXIT
for disk in "$T/m1" "$T/m2"; do
    mkdir "$disk" && mount -t tmpfs -o size=2G,mode=700 none "$disk" || untried "it needs to mount a file system"
done
URD=etcd start_members 3 --initial-cluster="m3=http://127.0.0.1:$((P + 30))"
eventually at 3 put key old 2>/dev/null || wrong "etcd does not start"
start_standby
for n in 0 1 2; do eventually prints old "$n" get key || wrong "no copy at member $n"; done
wait_for_newest_version

outgrow_standby second
prints old 0 get key --consistency=s || wrong "the copy is gone"
for disk in "$T/m1" "$T/m2"; do mount -o remount,size=2G "$disk"; done
for n in 0 1 2; do eventually prints second "$n" get key || wrong "no new copy: $(at 0 migrate status)"; done

outgrow_standby third
end_members KILL 3
eventually at 0 migrate finish --source-lost --command-timeout 10s || wrong "it cannot take over"
eventually at 0 put other value && prints second 0 get key || wrong "it does not serve its copy"
right

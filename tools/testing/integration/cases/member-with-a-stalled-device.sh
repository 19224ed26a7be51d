#!/bin/bash
# The device under a follower's ext4 completes no write, so the journal cannot commit. The follower still serves writes and renewals.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
[ -w /dev/loop-control ] || untried "it needs loop devices"
disk() { truncate -s "$1" "$2" && mkfs.ext4 -q "$2" && mkdir "$3" && mount -o loop,commit=1 "$2" "$3"; }
disk 600M "$T/image" "$T/below" && disk 400M "$T/below/image" "$T/m0" || wrong "no disk"
trap 'fsfreeze -u "$T/below" 2>/dev/null; umount --lazy "$T/m0" "$T/below"; cleanup' EXIT

# Elections would make the follower write a new term.
PATIENT=--election-timeout=3000
start_members 012
eventually are_ready 0 1 2 && eventually elect 1 || wrong "no cluster: $(last_words "$T/m0.log")"
lease=$(at 1 lease grant 60 | awk '{ print $2 }')
eventually at 0 put key 0 >/dev/null && eventually are_ready 0 || wrong "no put"
fsfreeze -f "$T/below" || wrong "the device has not stalled"
# The journal starts a commit within a second. From then on, an update of the log's modification time waits.
sleep 2
# Only a write of more than 4 KiB goes through io_uring.
for value in "$(seq 3000)" small "$(seq 4000)"; do
    at 0 put key "$value" >/dev/null || wrong "a follower with a stalled device takes no put"
done
at 0 lease keep-alive --once "$lease" >/dev/null || wrong "a follower with a stalled device renews no lease"
right

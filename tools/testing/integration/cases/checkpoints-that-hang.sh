#!/bin/bash
# The disk of a leader's data directory is frozen, and that of its log works. It stops taking writes at its memory limit, says so,
# transfers leadership although it has the highest priority, and catches up later.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
[ -w /dev/loop-control ] || untried "it needs loop devices"
truncate -s 400M "$T/image" && mkfs.ext4 -q "$T/image" && mkdir "$T/m0" && mount -o loop "$T/image" "$T/m0" || wrong "no disk"
trap 'fsfreeze -u "$T/m0" 2>/dev/null; umount --lazy "$T/m0"; cleanup' EXIT
head -c 1000000 /dev/urandom >"$T/value"
put() { at 1 put key <"$T/value" >/dev/null 2>&1; }

start_members 0 --wal-dir "$T/log" --memory-limit 64MiB --shards 1 --leader-priority 2
start_members 12
eventually are_ready 0 1 2 && eventually elect 0 || wrong "no cluster: $(last_words "$T/m0.log")"
fsfreeze -f "$T/m0" || wrong "the disk is not frozen"
for _ in $(seq 40); do eventually put || wrong "the other members take no put: $(last_words "$T/m0.log")"; done
eventually logs 0 "no checkpoint completes" || wrong "the log says nothing"
is_diagnosed() { grep -q 'm0 rejects writes, because no checkpoint' <(at 1 doctor); }
eventually is_diagnosed || wrong "$(at 1 doctor)"
! is_leader 0 || wrong "it still leads"
revision=$(curl -sm 5 -d {} "http://127.0.0.1:$C/v3/maintenance/status" | grep -oP '"revision":"\K\d+')
[ "$revision" -lt 30 ] || wrong "it has $revision MB of changes in memory"
fsfreeze -u "$T/m0"
eventually are_ready 0 || wrong "it does not come back: $(last_words "$T/m0.log")"
right

#!/bin/bash
# A full btrfs or ZFS refuses writes into space that was reserved. So does a full tmpfs whose files have holes in place of their
# zeros. The member goes on reading, refuses writes, stops on request, and recovers once there is space.
[ -n "$HAS_MOUNTS" ] || HAS_MOUNTS=1 exec unshare --mount bash "$0"
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"

mkdir "$T/data" && mount -t tmpfs -o size=160m,mode=700 none "$T/data" || untried "cannot mount a tmpfs"
trap 'umount -l "$T/data"; cleanup' EXIT
shows() { curl -s "http://127.0.0.1:$C/metrics" | grep -qx "$1"; }
has_next_segment() { find "$T/data" -name '*.fill' -size +8M | grep -q .; }
is_paused() { grep -q "^State:.T" "/proc/$pid/status"; }
# Replaces the last zeros of the small files with this name by holes, and fills the disk.
# The member is paused, so that it writes nothing meanwhile.
fill() {
    kill -STOP "$pid"
    eventually is_paused
    # The kernel completes writes in flight.
    sleep 0.5
    find "$T/data" -type f -name "$1" -size -8M -exec python3 -c '
import sys
with open(sys.argv[1], "r+b") as file:
    data = file.read()
    file.truncate(len(data.rstrip(b"\0")))
    file.truncate(len(data))' {} \;
    cat /dev/zero >"$T/data/ballast" 2>/dev/null
    kill -CONT "$pid"
}
# Starts a put of several pages.
large_put() {
    head -c 15000 /dev/urandom | base64 -w 0 | etcdctl --command-timeout 100s put "$1" >/dev/null 2>&1 &
    pids+=("$!")
}
is() { [ "$(etcdctl get "$1" --print-value-only | wc -c)" = "$2" ]; }

serve --snapshot-count 3
eventually has_next_segment || wrong "no second segment: $(last_words)"
for _ in 1 2 3; do etcdctl put a 1 >/dev/null || wrong "a put fails"; done
eventually shows 'urd_disk_checkpoint_duration_seconds_count [1-9]' || wrong "no checkpoint: $(last_words)"
# A further checkpoint may be under way, and must not meet the full disk. A defragmentation waits for it.
etcdctl defrag >/dev/null || wrong "no defragmentation: $(last_words)"

fill none
# One of these puts begins a checkpoint. Puts after its failure are refused.
for n in 1 2 3; do
    large_put "tree$n"
    wait "$!" || break
    written=tree$n
done
[ -n "${written:-}" ] || wrong "a put fails although the log has space: $(last_words)"
eventually grep -q 'the disk is full: write .*/tree/' "$T/m.log" || wrong "a checkpoint does not wait for space: $(last_words)"
rm "$T/data/ballast"
eventually grep -q 'the disk has space again' "$T/m.log" || wrong "the checkpoint does not go on: $(last_words)"

# Without further checkpoints, only the log can find the disk full.
stop
serve
eventually has_next_segment || wrong "no next segment: $(last_words)"
fill '*.segment'
large_put log
eventually grep -q 'the disk is full.*segment: write' "$T/m.log" || wrong "the log does not wait for space: $(last_words)"
etcdctl put b 1 2>&1 | grep -q 'no space left' || wrong "a put is not refused"
is a 2 || wrong "a read fails"
rm "$T/data/ballast"
eventually etcdctl put c 1 >/dev/null 2>&1 || wrong "writes do not go on: $(last_words)"

fill '*.segment'
large_put never
eventually shows 'urd_disk_full 1' || wrong "the log does not wait again: $(last_words)"
{ kill -9 "${pids[-1]}" && wait "${pids[-1]}"; } 2>/dev/null
stop
rm "$T/data/ballast"
serve
is a 2 && is "$written" 20001 && is c 2 && is b 0 || wrong "other data after a restart"
right

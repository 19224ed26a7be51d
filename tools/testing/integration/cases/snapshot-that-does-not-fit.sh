#!/bin/bash
# A member needs a snapshot for which its volume is too small. Its log, its metrics and the doctor name the missing space, and the
# leader does not repeat the transfer. The member catches up without a restart once the volume is enlarged.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
VALUES=30 VALUE_BYTES=700000
mkdir "$T/m2"
mount -t tmpfs -o size=300M none "$T/m2" || wrong "no volume"
trap 'umount --lazy "$T/m2"; cleanup' EXIT

put_random() { head -c "$VALUE_BYTES" /dev/urandom | at 0 put "$1" >/dev/null 2>&1; }
missing_bytes_are() { metric 2 urd_disk_snapshot_missing_bytes | grep -q " $1\$"; }
doctor_names_space() {
    at 0 doctor >"$T/report" 2>&1
    grep -q 'm2 cannot catch up, because it needs .*B more space for a snapshot' "$T/report"
}
sent_bytes() {
    local n
    for n in 0 1; do metric "$n" etcd_network_peer_sent_bytes_total; done | awk '{ sum += $NF } END { printf "%d\n", sum }'
}
has_given_up() { logs 0 'the snapshot was not installed' || logs 1 'the snapshot was not installed'; }
has_all_keys() { at 2 get key --prefix --count-only --write-out fields 2>/dev/null | grep -qx "\"Count\" : $VALUES"; }

start_members 012 --snapshot-count 5 --snapshot-catchup-entries 5
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m2.log")"
end_members TERM 2
for n in $(seq $VALUES); do eventually put_random "key$n" || wrong "a put fails: $(last_words "$T/m0.log")"; done

# The volume has space for the small segment with which a start begins, but not for the data.
used=$(df --block-size 1M --output=used "$T/m2" | tail -n 1)
mount -o "remount,size=$((used + 12))M" "$T/m2" || wrong "the volume does not shrink"
start_members 2
eventually logs 2 'no space for the snapshot: it needs .*B, and .*B is free' || wrong "the log says: $(last_words "$T/m2.log")"
eventually missing_bytes_are '[1-9].*' || wrong "the metrics name no missing space"
eventually doctor_names_space || wrong "$(cat "$T/report")"$'\n'"the doctor names no missing space"

eventually has_given_up || wrong "the leader does not end the transfer"
before=$(sent_bytes)
[ "$before" -gt 0 ] || wrong "the metrics count no sent bytes"
# A leader that repeats the transfer does so several times in this interval.
sleep 5
eventually at 0 put other value >/dev/null 2>&1 || wrong "the other members take no write"
sent=$(($(sent_bytes) - before))
# An election may cause one more transfer.
[ $sent -lt $((2 * VALUES * VALUE_BYTES)) ] || wrong "the leader has sent $sent bytes since the transfer failed"
transfers=$(grep -c 'receiving a snapshot' "$T/m2.log")
[ "$transfers" -le 3 ] || wrong "the leader has begun $transfers transfers"

mount -o remount,size=300M "$T/m2" || wrong "the volume does not grow"
eventually has_all_keys || wrong "the member does not catch up on a larger volume: $(last_words "$T/m2.log")"
eventually missing_bytes_are 0 || wrong "the metrics still name missing space"
right

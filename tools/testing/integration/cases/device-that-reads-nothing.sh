#!/bin/bash
# A follower's device completes neither reads nor writes, and its data are not in memory. Requests that need them wait, but no shard
# does: probes, metrics and renewals are served. If reads come before the member knows of the stall, its metrics port is still served.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
[ -w /dev/loop-control ] && [ -w /dev/fuse ] && command -v bindfs >/dev/null || untried "it needs loop devices, FUSE and bindfs"
# The device is a file on FUSE, whose process can be stopped.
mkdir "$T/below" "$T/fuse" "$T/m0"
bindfs -f -o direct_io "$T/below" "$T/fuse" &
device=$!
trap 'exec 2>/dev/null; kill -CONT $device; kill -9 "${pids[@]}"; wait "${pids[@]}"; umount --lazy "$T/m0" "$T/fuse"; cleanup' EXIT
eventually mountpoint -q "$T/fuse" && truncate -s 400M "$T/below/image" && mkfs.ext4 -q "$T/below/image" &&
    mount -o loop "$T/fuse/image" "$T/m0" || wrong "no disk"

# Elections would make the follower write a new term.
PATIENT=--election-timeout=5000
start_members 12
start_members 0 --snapshot-count 20 --shards 2
eventually are_ready 0 1 2 && eventually elect 1 || wrong "no cluster: $(last_words "$T/m0.log")"
head -c 500000 /dev/urandom >"$T/value"
for n in $(seq 10 39); do eventually at 0 put "key$n" <"$T/value" >/dev/null || wrong "no put"; done
lease=$(at 1 lease grant 100 | awk '{ print $2 }')
histories() { find "$T/m0" -name '*.history' -size +1M | grep .; }
eventually histories >/dev/null || wrong "no checkpoint"
end_members TERM 0
start_members 0 --shards 2
eventually are_ready 0 && eventually elect 1 || wrong "no restart: $(last_words "$T/m0.log")"
evict() { for file in $(histories); do dd if="$file" iflag=nocache count=0 status=none; done; }
evict

kill -STOP $device
at 0 put other value >/dev/null || wrong "a follower with a stalled device takes no put"
sleep 1
waiting=()
waits() {
    at 0 --command-timeout 60s "$@" >"$T/out${#waiting[@]}" 2>&1 &
    waiting+=($!)
}
# More than four connections, so that both shards get some.
for n in 12 14 16 18 20 22; do waits get "key$n" --consistency s; done
waits get --prefix key
# These gets must arrive before the writes, which cannot be applied. Later requests wait for them, and may be shed.
sleep 2
waits txn <<<$'value("key15") = "other"\n\n\nget key17\n\n'
waits put key19 new --prev-kv
waits put key21 --ignore-value
waits endpoint hashkv
waits snapshot save "$T/snapshot"
curl -sNm 20 -d '{"create_request":{"key":"a2V5MTM=","start_revision":2}}' "http://127.0.0.1:$C/v3/watch" >/dev/null &
pids+=($!)
sleep 1
for _ in 1 2 3 4; do
    for path in livez 'health?serializable=true' metrics; do
        curl -fsm 5 "http://127.0.0.1:$C/$path" >/dev/null || wrong "/$path does not respond"
    done
done
at 0 lease keep-alive --once "$lease" >/dev/null || wrong "it renews no lease"
kill -0 "${waiting[0]}" || wrong "the data were in memory"
kill -CONT $device
for n in 0 1 2 3 4 5; do wait "${waiting[n]}" || wrong "a get fails after the stall: $(last_words "$T/out$n")"; done

end_members TERM 0
start_members 0 --shards 1
eventually are_ready 0 && eventually elect 1 || wrong "no second restart: $(last_words "$T/m0.log")"
evict
kill -STOP $device
waiting=()
waits get key30 --consistency s
is_stopped() { curl -sm 3 "http://127.0.0.1:$((C + 2))/readyz" | grep -q 'does not run\|cannot keep up'; }
# A late write to the log may have revealed the stall first. Then no shard waits, and the member stays ready.
sleep 3
is_stopped || are_ready 0 || wrong "/readyz does not respond while a shard waits"
for path in livez 'health?serializable=true' metrics; do
    curl -fsm 5 "http://127.0.0.1:$((C + 2))/$path" >/dev/null || wrong "/$path does not respond while a shard waits"
done
kill -0 "${waiting[0]}" || wrong "the data were in memory again"
kill -CONT $device
wait "${waiting[0]}" || wrong "a get fails after the second stall: $(last_words "$T/out0")"
right

#!/bin/bash
# Checkpoints are written and read without fallocate, and in an address space far below a tebibyte. They count in the metrics.
[ -n "$HAS_MOUNTS" ] || HAS_MOUNTS=1 exec unshare --mount bash "$0"
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"

mkdir "$T/data" && mount -t ramfs -o mode=700 none "$T/data" || untried "cannot mount a ramfs"
trap 'umount -l "$T/data"; cleanup' EXIT
start() {
    run prlimit --as=$((4 << 30)) "$URD" --name m --data-dir "$T/data" "${URLS[@]}" --snapshot-count 5 --shards 1
    healthy || wrong "it does not start: $(last_words)"
}
counts() { curl -s "http://127.0.0.1:$C/metrics" | grep -qx "$1"; }

start
for n in $(seq 8); do etcdctl put "k$n" "$n" >/dev/null || wrong "a put fails: $(last_words)"; done
eventually counts 'etcd_snap_fsync_duration_seconds_count [1-9].*' || wrong "no checkpoint: $(last_words)"
etcdctl get k1 >/dev/null && etcdctl endpoint hashkv >/dev/null || wrong "a read fails"
etcdctl get k1 --rev 99 2>/dev/null
for line in 'etcd_server_request_duration_seconds_count{success="true",type="Put"} 8' \
    'etcd_server_request_duration_seconds_count{success="false",type="Range"} 1' \
    'etcd_server_range_duration_seconds_count{success="false"} 1' \
    'etcd_server_range_duration_seconds_count{success="true"} [1-9].*' \
    'etcd_mvcc_hash_rev_duration_seconds_count 1'; do
    counts "$line" || wrong "the metrics lack $line"
done
stop
start
[ "$(etcdctl get k1 --print-value-only)" = 1 ] || wrong "a key is lost"
right

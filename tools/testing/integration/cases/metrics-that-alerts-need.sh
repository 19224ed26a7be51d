#!/bin/bash
# The alerts and dashboards that etcd ships read these metrics. An alert never fires if its metric is missing.
. "$(dirname "$0")/preamble.sh"
pair
etcdctl put k v >/dev/null
etcdctl get k >/dev/null
# The connection to the other member is measured once a second.
for _ in $(seq 100); do
    curl -s "http://127.0.0.1:$C/metrics" >"$T/metrics"
    missing=
    for name in etcd_server_quota_backend_bytes grpc_server_handled_total grpc_server_started_total process_start_time_seconds \
        process_max_fds process_open_fds process_resident_memory_bytes etcd_mvcc_db_total_size_in_bytes etcd_server_has_leader \
        etcd_disk_wal_fsync_duration_seconds_bucket etcd_disk_backend_commit_duration_seconds_bucket \
        etcd_network_peer_round_trip_time_seconds_bucket; do
        grep -q "^$name[{ ]" "$T/metrics" || missing="$missing $name"
    done
    [ -n "$missing" ] || right
    sleep 0.1
done
wrong "missing:$missing"

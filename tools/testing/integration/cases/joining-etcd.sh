#!/bin/bash
# A member that is added to a cluster of etcd reports that these members are etcd, and points to the migration.
. "$(dirname "$0")/preamble.sh"
command -v etcd >/dev/null || untried "no etcd"
OLD=https://127.0.0.1:2480
run etcd --name old --data-dir "$T/old" --listen-client-urls "http://127.0.0.1:$C" --advertise-client-urls "http://127.0.0.1:$C" \
    --listen-peer-urls $OLD --initial-advertise-peer-urls $OLD --initial-cluster "old=$OLD" --peer-auto-tls
healthy || wrong "etcd does not start: $(last_words)"
# On a busy machine etcd may respond too late for one start.
refuses() {
    ! "$URD" --name m --data-dir "$T/data" --listen-client-urls http://127.0.0.1:2479 --advertise-client-urls \
        http://127.0.0.1:2479 --peer-auto-tls --initial-cluster-state existing --initial-advertise-peer-urls \
        "http://127.0.0.1:$P" --initial-cluster "old=$OLD,m=http://127.0.0.1:$P" 2>"$T/new.log" &&
        grep -q "the member at $OLD is etcd 3.*--migrate-from" "$T/new.log"
}
eventually refuses || wrong "$(last_words "$T/new.log")"
[ ! -e "$T/data/member" ] || wrong "the refused start leaves a member"

eventually etcdctl put key value >/dev/null && stop || wrong "etcd takes no write"
serve --name old --data-dir "$T/old" --listen-peer-urls $OLD --peer-auto-tls
[ "$(etcdctl get key --print-value-only)" = value ] || wrong "the takeover that the refusal advises lacks the key"

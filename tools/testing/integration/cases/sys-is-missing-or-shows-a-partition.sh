#!/bin/bash
# A container may have no /sys. And NVMe disks share their major number with the partitions above the 15th of other disks, so
# /sys/dev/block/MAJOR:0 may be a partition, which has no folder `queue`.
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"
unshare --mount true || untried "there are no mount namespaces"
# Starts the member with a /sys that has only this folder.
start() {
    run unshare --mount sh -c 'mount -t tmpfs none /sys && mkdir -p "$0" && exec "$@"' "$1" \
        "$URD" --name m --data-dir "$T/data" "${URLS[@]}"
    healthy || wrong "it does not start with only $1: $(last_words)"
}
start /sys
etcdctl --command-timeout 60s put a 1 >/dev/null || wrong "a put fails without /sys"
stop
start "/sys/dev/block/$(stat --format %Hd "$T"):0"
etcdctl --command-timeout 60s put b 2 >/dev/null || wrong "a put fails beside a partition"
{ kill -9 "$pid"; wait "$pid"; } 2>/dev/null
serve
[ "$(etcdctl --command-timeout 60s get a c --print-value-only | xargs)" = "1 2" ] || wrong "a key is lost"

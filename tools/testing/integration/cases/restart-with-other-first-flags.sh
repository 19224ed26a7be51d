#!/bin/bash
# A member with data starts again after its host was renamed, or from a template that does not name it any more: --name and
# --initial-... are for the first start only.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}"
etcdctl put k v >/dev/null
stop
again() {
    run "$URD" --data-dir "$T/data" "${URLS[@]}" "$@"
    healthy || wrong "it does not start with $*: $(last_words)"
    [ "$(etcdctl get k --print-value-only)" = v ] || wrong "with $* the data are gone"
    stop
}
again --name renamed "${FIRST[@]}"
again --name m --initial-advertise-peer-urls "http://127.0.0.1:$P" --initial-cluster "other=http://127.0.0.1:9999"
again --name m --initial-advertise-peer-urls "http://127.0.0.1:$P" --initial-cluster "m=http://127.0.0.1:9999"

#!/bin/bash
# A first start takes its data from a snapshot of etcd, or from an archive up to a revision or a time. `archive verify` logs in.
# No restore reuses a revision.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
has() { [ "$(urdctl get key --print-value-only)" = "$1" ]; }
revision() { urdctl get key -w json | grep -oP '"revision":\K\d+'; }
again() {
    stop
    rm -r "$T/data"
}
refused() { ! "$URD" --name m --data-dir "$T/data" "${URLS[@]}" "${@:2}" >"$T/out" 2>&1 && grep -q -- "$1" "$T/out"; }

run etcd --name m --data-dir "$T/data" "${URLS[@]}" "${FIRST[@]}"
healthy && urdctl put key of-etcd >/dev/null && urdctl snapshot save "$T/snapshot" >/dev/null 2>&1 || wrong "no snapshot of etcd"
again
head -c -1 "$T/snapshot" >"$T/cut"
refused "$T/cut" --restore-from "$T/cut" || wrong "a cut snapshot is not refused: $(last_words "$T/out")"
refused 'need an archive' --restore-from "$T/snapshot" --restore-to 2 || wrong "--restore-to is ignored for a snapshot"
refused 'write a revision' --restore-from "$T/archive" --restore-to yesterday || wrong "--restore-to takes any text"
serve --restore-from "$T/snapshot" --archive-dir "$T/archive" --archive-interval 100ms --bcrypt-cost 4
has of-etcd || wrong "the snapshot is not restored"

eventually urdutl archive verify "$T/archive" >/dev/null 2>&1 || wrong "no archive"
urdctl put key three >/dev/null && three=$(revision) && urdctl put key four >/dev/null || wrong "no put"
time=$(date -u +%FT%T.%NZ)
urdctl put key five >/dev/null && urdctl --user root:sesame auth enable --create-root >/dev/null || wrong "no authentication"
verify() { urdutl archive verify "$T/archive" --endpoints 127.0.0.1:$C "$@" 2>&1 | grep -q 'as in the cluster'; }
eventually verify --user root:sesame && verify --user root --password sesame && ETCDCTL_USER=root ETCDCTL_PASSWORD=sesame verify &&
    verify --user root <<<sesame && ! verify || wrong "urdutl does not log in as urdctl does"
said=$(timeout 60 "${URD%/*}/urdutl" archive verify "$T/archive" --endpoints https://127.0.0.1:$C 2>&1)
[[ $said == *'cannot connect to the cluster'* ]] || wrong "a failed handshake is not reported soon: $said"
[[ $said != *'etcd cannot be reached'* ]] || wrong "the cluster is called etcd: $said"
again
refused 'in the future' --restore-from "$T/archive" --restore-to 2200-01-01T00:00:00Z || wrong "a later time is taken"
serve --restore-from "$T/archive" --restore-to "$three"
has three || wrong "revision $three is not restored"
urdctl put key lost >/dev/null && lost=$(revision)
again
serve --restore-from "$T/archive" --restore-to "$time"
has four || wrong "the time is not restored"
timeout 30 etcdctl watch key --rev $((lost + 1)) 2>&1 | grep -q compacted || wrong "a watcher does not notice the second restore"
urdctl put key six >/dev/null && six=$(revision)
{ kill -9 "$pid" && wait "$pid"; } 2>/dev/null
serve --restore-from "$T/archive"
has six && [ "$(revision)" = "$six" ] || wrong "a crash changes the revision"
right

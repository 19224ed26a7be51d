#!/bin/bash
# A snapshot is restored twice without options, and nobody restarts the clients. Those that have seen lost revisions get an error. The
# restored history stays readable, and neither Urd nor an etcd that gets its export uses a revision again.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
put() { urdctl put key "$1" -w json | grep -oP '"revision":\K\d+'; }
revision() { urdctl get key -w json | grep -oP '"revision":\K\d+'; }
fingerprint() { urdctl endpoint hashkv -w fields | grep -E 'Hash|Revision' && urdctl endpoint status -w fields | grep '"Revision"'; }
is_lost() { [[ $(timeout 30 etcdctl watch key --rev "$1" 2>&1) = *compacted* ]]; }
v2() { curl -sm 5 "http://127.0.0.1:$C/v2/keys/key$1" "${@:2}"; }
restore() {
    { kill -9 "$server" && wait "$server"; } 2>/dev/null
    rm -r "$T/data"
    urdutl snapshot restore "$T/backup" --name m --data-dir "$T/data" "${FIRST[@]}" >"$T/out" 2>&1 || wrong "$(last_words "$T/out")"
    serve "${FIRST[@]}" --enable-v2
    server=$pid
}

serve "${FIRST[@]}" --enable-v2
server=$pid
put older >/dev/null && put kept >/dev/null && urdctl snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no snapshot"
expected=$(fingerprint)
etcdctl watch key --rev 1 >"$T/events" 2>&1 &
pids+=($!)
put lost >/dev/null && lost=$(put last) && eventually grep -q last "$T/events" || wrong "no events"
index=$(v2 '' -X PUT -d value=lost | grep -oP '"modifiedIndex":\K\d+')

restore
eventually grep -q compacted "$T/events" || wrong "the watcher does not notice the restore"
[ "$(fingerprint)" = "$expected" ] || wrong "before the first write it reports $(fingerprint | xargs)"
passed=$(revision)
[ "$passed" -gt "$lost" ] || wrong "a client that reads again gets revision $passed"
urdctl snapshot save "$T/passed" >/dev/null 2>&1 || wrong "no second snapshot"
v2 "?wait=true&waitIndex=$((index + 1))" | grep -q '"errorCode":401' || wrong "a watcher of v2 does not notice the restore"
first=$(put new)
[ "$first" = $((passed + 1)) ] || wrong "the first write gets revision $first"
[ "$(urdctl get key --rev 2 --print-value-only)" = older ] || wrong "the history is not readable"
[ "$(urdctl get key --rev "$passed" --print-value-only)" = kept ] || wrong "the revision before the first write is not readable"
[ "$(urdctl history key | wc -l)" = 3 ] || wrong "the history is: $(urdctl history key)"
is_lost "$lost" || wrong "a late watcher does not notice the restore"

restore
[ "$(revision)" = 3 ] || wrong "the restored revision is $(revision)"
[ "$(put again)" -gt "$first" ] && is_lost $((first + 1)) || wrong "the second restore repeats the revisions of the first"

restore
stop
urdutl export --data-dir "$T/data" --to "$T/exported" >"$T/out" 2>&1 || wrong "$(last_words "$T/out")"
run etcd --name m --data-dir "$T/exported" "${URLS[@]}" "${FIRST[@]}"
healthy && [ "$(put etcd)" -gt "$first" ] || wrong "etcd goes back before the gap: $(last_words)"

stop
etcdctl snapshot restore "$T/passed" --name m --data-dir "$T/etcd" "${FIRST[@]}" >"$T/out" 2>&1 || wrong "$(last_words "$T/out")"
run etcd --name m --data-dir "$T/etcd" "${URLS[@]}" "${FIRST[@]}"
healthy && [ "$(urdctl get '' --prefix | xargs)" = 'key kept' ] || wrong "etcd does not serve the snapshot: $(last_words)"
[ "$(revision)" = 3 ] || wrong "etcd is not at the revision of the last write"
right

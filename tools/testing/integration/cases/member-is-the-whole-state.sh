#!/bin/bash
# Runbooks remove `member` to wipe a member, exchange it to restore a backup, and test for it. That also works with --wal-dir.
. "$(dirname "$0")/preamble.sh"
URDUTL=$(dirname "$URD")/urdutl
value() { etcdctl get key --print-value-only; }
put() { etcdctl put key "$1" >/dev/null || wrong "a put fails"; }

mkdir "$T/data" && echo kept >"$T/data/name"
member "${FIRST[@]}" --initial-cluster-state existing
wait "$pid" && wrong "it joins no cluster, and succeeds"
[ "$(ls -A "$T/data")" = name ] || wrong "a failed start leaves $(ls -A "$T/data")"

for log in "" "$T/log"; do
    serve "${FIRST[@]}" --wal-dir "$log"
    [ -z "$(value)" ] || wrong "the removed member's data are back"
    put good
    etcdctl snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no snapshot"
    put spoiled
    stop
    "$URDUTL" snapshot restore "$T/backup" --name m "${FIRST[@]}" --data-dir "$T/restored" >/dev/null || wrong "no restore"
    rm -r "$T/data/member" && mv "$T/restored/member" "$T/data"
    serve --wal-dir "$log"
    [ "$(value)" = good ] || wrong "the restore has no effect (--wal-dir '$log')"
    put later
    stop
    serve --wal-dir "$log"
    [ "$(value)" = later ] || wrong "a put after the restore is lost (--wal-dir '$log')"
    stop
    rm -r "$T/data/member"
done
member "${FIRST[@]}" --wal-dir "$T/log"
wait "$pid" && wrong "a log without its member becomes an empty cluster"
last_words | grep -q "$T/log holds a member's log" || wrong "the log is not named: $(last_words)"
rm -r "$T/log"
serve "${FIRST[@]}" --wal-dir "$T/log"
[ -z "$(value)" ] || wrong "the removed member's log is replayed"
put new
stop
[ "$(ls -A "$T/data" | xargs)" = "member name" ] || wrong "the data directory has $(ls -A "$T/data")"

command -v etcd >/dev/null || untried "no etcd"
timeout 60 etcd --name m --data-dir "$T/data" "${URLS[@]}" "${FIRST[@]}" 2>"$T/etcd.log" && wrong "etcd succeeds"
grep -q 'touch: is a directory' "$T/etcd.log" || wrong "etcd does not refuse: $(last_words "$T/etcd.log")"
serve --wal-dir "$T/log"
[ "$(value)" = new ] || wrong "etcd has changed the data"

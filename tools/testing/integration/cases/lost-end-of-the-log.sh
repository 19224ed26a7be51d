#!/bin/bash
# A member whose log has lost its end does not start, after an orderly stop and after a kill, until the operator accepts the loss.
URD_TEST_MEMORY= . "$(dirname "$0")/preamble.sh"
URDUTL=$(dirname "$URD")/urdutl
FLAGS=("${FIRST[@]}" --wal-dir "$T/wal")
refused() {
    member "${FLAGS[@]}"
    healthy && wrong "$1: it serves"
    wait "$pid" && wrong "$1: exit code 0"
    tail -n 1 "$T/m.log" | grep -q "the end of the log is lost.*remove $T/data/member/snap/urd/log-end" || wrong "$1: $(last_words)"
    "$URDUTL" check --data-dir "$T/data" --wal-dir "$T/wal" >"$T/out" 2>&1
    [ $? = 1 ] && grep -q "the end of the log is lost" "$T/out" || wrong "$1: urdutl check: $(last_words "$T/out")"
}
put() { etcdctl put "$1" "value-$1" >/dev/null || wrong "a put fails"; }

serve "${FLAGS[@]}"
put first
stop
serve "${FLAGS[@]}"
put second
last=$(grep -la value-second "$T"/wal/*.segment)
cp "$last" "$T/older"
put third
stop
mv "$last" "$T/whole"
refused "the last file is missing"
cp "$T/older" "$last"
refused "the last file is an older copy"
head -c 4096 "$T/whole" >"$last"
truncate -r "$T/whole" "$last"
refused "the last file has only zeros after its header"

mv "$T/whole" "$last"
serve "${FLAGS[@]}"
[ "$(etcdctl get third --print-value-only)" = value-third ] || wrong "the refused starts have changed the log"
put fourth
kill -9 "$pid"
wait "$pid" 2>/dev/null
rm "$(grep -la value-fourth "$T"/wal/*.segment)"
refused "the last file is missing after a kill"
rm "$T/data/member/snap/urd/log-end"
serve "${FLAGS[@]}"
[ "$(etcdctl get third --print-value-only)" = value-third ] || wrong "the rest of the log is not served"

#!/bin/bash
# A wrong deletion is compacted. The archive names its revision, and a restore of the one before gives the keys back.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
ctl() { urdctl --command-timeout 30s "$@" >"$T/out" 2>&1 || wrong "$*: $(cat "$T/out")"; }
serve "${FIRST[@]}" --archive-dir "$T/archive" --archive-interval 100ms
eventually urdutl archive list "$T/archive" >/dev/null 2>&1 || wrong "there is no archive"
ctl put /app/db right && ctl del --prefix /app/ && ctl put /other later && ctl compact 4 --physical
urdctl revert --prefix /app/ --to-revision 2 --yes >/dev/null 2>&1 && wrong "a compacted revision is reverted"
deletion() { urdutl archive log "$T/archive" --prefix /app/ 2>/dev/null | grep -oP '\d+(?= DELETE)'; }
revision=$(eventually deletion) || wrong "the archive lacks the deletion"

alone=(--initial-cluster "m1=http://127.0.0.1:$((P + 10))")
urdutl restore --archive "$T/archive" --to-revision $((revision - 1)) --name m1 --data-dir "$T/m1" "${alone[@]}" \
    --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10))" >"$T/out" 2>&1 || wrong "no restore: $(cat "$T/out")"
one_of_three 1 "${alone[@]}"
C=$((C + 10)) healthy || wrong "the restored member does not start: $(last_words "$T/m1.log")"
ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10)) run urdctl make-mirror --prefix /app/ "127.0.0.1:$C"
has() { [ "$(urdctl get "$1" --print-value-only)" = "$2" ]; }
eventually has /app/db right || wrong "the key is not back: $(last_words)"
has /other later || wrong "a later key is lost"
right

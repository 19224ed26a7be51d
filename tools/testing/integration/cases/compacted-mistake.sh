#!/bin/bash
# A wrong deletion is compacted. The archive names its revision, and an import of the one before gives the keys back.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
ctl() { urdctl --command-timeout 30s "$@" >"$T/out" 2>&1 || wrong "$*: $(cat "$T/out")"; }
serve "${FIRST[@]}" --archive-dir "$T/archive" --archive-interval 100ms
eventually urdutl archive list "$T/archive" >/dev/null 2>&1 || wrong "there is no archive"
ctl put /app/db right && ctl del --prefix /app/ && ctl put /other later && ctl compact 4 --physical
urdctl revert --prefix /app/ --to-revision 2 --yes >/dev/null 2>&1 && wrong "a compacted revision is reverted"
deletion() { urdutl archive log "$T/archive" --prefix /app/ 2>/dev/null | grep -oP '\d+(?= DELETE)'; }
revision=$(eventually deletion) || wrong "the archive lacks the deletion"

ctl import "archive:$T/archive@$((revision - 1))" --prefix /app/ --yes
has() { [ "$(urdctl get "$1" --print-value-only)" = "$2" ]; }
has /app/db right || wrong "the key is not back: $(cat "$T/out")"
has /other later || wrong "a later key is lost"
right

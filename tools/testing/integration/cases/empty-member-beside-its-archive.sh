#!/bin/bash
# With --require-empty-archive, a member that has lost its data does not begin an empty cluster beside its --archive-dir.
. "$(dirname "$0")/preamble.sh"
flags=(--archive-dir "$T/archive" --require-empty-archive "${FIRST[@]}")
mkdir "$T/archive"
serve "${flags[@]}"
etcdctl put key value >/dev/null
has_archive() { "${URD%/*}/urdutl" archive verify "$T/archive" >/dev/null 2>&1; }
eventually has_archive || wrong "no archive"
stop
rm -r "$T/data"
member "${flags[@]}"
! healthy && grep -q 'has a backup, and no member has data' "$T/m.log" || wrong "it begins an empty cluster: $(last_words)"
serve "${flags[@]}" --restore-from "$T/archive"
[ "$(etcdctl get key --print-value-only)" = value ] || wrong "the restore lacks the key"
right

#!/bin/bash
# All members crash, and one directory is left. A restore or an export of it has the last write, which its commit index does not cover.
. "$(dirname "$0")/preamble.sh"
URDUTL=${URD%/*}/urdutl
reads_new() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = new ]; }
start_members 012
eventually are_ready 0 1 2 || wrong "no cluster"
wait_for_newest_version
eventually at 0 put key new >/dev/null 2>&1 || wrong "no put"
eventually reads_new 1 || wrong "no read"
kill -STOP "${pid_of[@]}"
end_members KILL 0 1 2

"$URDUTL" snapshot restore "$T/m1/member/snap/db" --skip-hash-check --name m --data-dir "$T/data" "${FIRST[@]}" >"$T/out" 2>&1 ||
    wrong "no restore: $(last_words "$T/out")"
serve
reads_new 0 || wrong "the restore lacks the last write"
stop
rm -r "$T/data"

"$URDUTL" export --data-dir "$T/m1" --to "$T/data" --name m "${FIRST[@]}" >"$T/out" 2>&1 || wrong "no export: $(last_words "$T/out")"
URD=etcd serve
reads_new 0 || wrong "the export lacks the last write"
right

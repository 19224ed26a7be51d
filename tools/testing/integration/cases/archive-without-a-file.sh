#!/bin/bash
# A copy of an archive lacks a file, or has a part of one. No command takes an early state for the newest one.
. "$(dirname "$0")/preamble.sh"
URDUTL=$(dirname "$URD")/urdutl
serve "${FIRST[@]}" --archive-dir "$T/archive" --archive-interval 100ms
archived() { "$URDUTL" archive list "$T/archive" 2>/dev/null | grep -q " to $1, "; }
eventually archived 1 || wrong "there is no base"
for revision in 2 3 4; do
    etcdctl put key $revision >/dev/null && eventually archived $revision || wrong "revision $revision is not archived"
done
stop
now=$(date -u +%Y-%m-%dT%H:%M:%S.%3NZ)
fails() {
    "$URDUTL" "${@:2}" >"$T/out" 2>&1 && wrong "$1: exit code 0 of ${*:2}: $(last_words "$T/out")"
    grep -qE 'lacks a file|no complete base|not in the archive|damaged' "$T/out" || wrong "$1: $(last_words "$T/out")"
}
all_fail() {
    fails "$1" archive list "$T/copy"
    fails "$1" archive list "$T/copy" -w json
    for moment in "" --to-revision=4 --to-time="$now"; do
        fails "$1" restore --archive "$T/copy" --data-dir "$T/new" $moment
    done
}
copy() { rm -rf "$T/copy" && cp -r "$T/archive" "$T/copy"; }
base=$(cd "$T/archive" && ls ./*.base)
mapfile -t logs < <(cd "$T/archive" && ls ./*.log | tail -n 3)
for file in "$base" "${logs[@]}"; do
    copy && truncate -s -9 "$T/copy/$file" && all_fail "$file is cut"
    rm "$T/copy/$file" && all_fail "$file is missing"
done
"$URDUTL" restore --archive "$T/copy" --data-dir "$T/new" --to-revision=3 >"$T/out" 2>&1 || wrong "$(last_words "$T/out")"
"$URDUTL" archive list "$T/archive" >"$T/out" 2>&1 || wrong "the whole archive: $(last_words "$T/out")"

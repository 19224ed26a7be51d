#!/bin/bash
# --restore-to or a snapshot stays set after a restore, as the chart's `restore` does. A later loss must not silently go back as far.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
ARCHIVE=(--archive-dir "$T/archive" --archive-interval 100ms)
RESTORE=("${ARCHIVE[@]}" --restore-from "$T/archive")
has() { [ "$(urdctl get key --print-value-only)" = "$1" ]; }
is_archived() { urdutl archive verify "$T/archive" --endpoints "127.0.0.1:$C" 2>&1 | grep -q 'as in the cluster'; }
lose() { stop && rm -r "$T/data"; }
refused() {
    ! timeout 30 "$URD" --name m --data-dir "$T/data" "${URLS[@]}" "${RESTORE[@]}" "$@" >"$T/out" 2>&1 &&
        grep -q 'its later writes would be lost' "$T/out"
}

serve "${ARCHIVE[@]}"
eventually is_archived && urdctl put key good >/dev/null || wrong "no archive"
time=$(date -u +%FT%T.%NZ)
urdctl put key bad >/dev/null
lose
serve "${RESTORE[@]}" --restore-to "$time"
has good && urdctl put key later >/dev/null && eventually is_archived || wrong "the time is not restored"
lose
refused --restore-to "$time" || wrong "it goes back again: $(last_words "$T/out")"
refused --restore-to 2 || wrong "it goes back to the same revision again: $(last_words "$T/out")"
timeline=$(grep -oP -m 1 -e '--restore-timeline=\w+' "$T/out")
serve --restore-from "$T/archive"
has later || wrong "the later write is not restored"
lose
serve "${RESTORE[@]}" --restore-to "$time" "$timeline"
has good && urdctl put key again >/dev/null || wrong "the restore cannot be repeated on purpose"
lose
refused --restore-to "$time" "$timeline" || wrong "a leftover timeline permits another restore: $(last_words "$T/out")"

for program in "$URD" etcd; do
    rm -rf "$T/data" "$T/archive"
    # The archive of Urd's own cluster is no obstacle to the first restore.
    if [ "$program" = etcd ]; then URD=etcd serve; else serve "${ARCHIVE[@]}"; fi
    urdctl put key saved >/dev/null && urdctl snapshot save "$T/snapshot" >/dev/null 2>&1 || wrong "no snapshot of $program"
    lose
    RESTORE=("${ARCHIVE[@]}" --restore-from "$T/snapshot")
    serve "${RESTORE[@]}"
    has saved && urdctl put key later >/dev/null && eventually is_archived || wrong "the snapshot of $program is not restored"
    lose
    refused || wrong "it restores the snapshot of $program again: $(last_words "$T/out")"
    timeline=$(grep -oP -m 1 -e '--restore-timeline=\w+' "$T/out")
    serve --restore-from "$T/archive"
    has later || wrong "the write after the snapshot of $program is not restored"
    lose
    serve "${RESTORE[@]}" "$timeline"
    has saved && urdctl put key again >/dev/null || wrong "the snapshot of $program cannot be restored again on purpose"
    lose
    refused "$timeline" || wrong "a leftover timeline permits the snapshot of $program again: $(last_words "$T/out")"
done
right

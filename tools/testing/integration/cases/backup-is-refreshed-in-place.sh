#!/bin/bash
# A backup is brought up to date without deleting its old files, across restarts or within one run. The member has trimmed its log
# in between. The backup starts and restores with its newest state, and the old files are kept.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
segments() { ls "$1/member/wal" | grep segment; }
# Writes until the member has trimmed every segment of the backup. After a restart, that includes the small segment that continues them.
outdate_backup() {
    local old=$({ segments "$T/backup"; find "$T/data/member/wal" -name '*.segment' -size -5M -printf '%f\n'; } | sort -u)
    for _ in {1..400}; do
        [ -n "$(comm -12 <(segments "$T/data") <(echo "$old"))" ] || return 0
        head -c 1400000 /dev/urandom | urdctl put filler >/dev/null || wrong "a put fails"
    done
    wrong "the log is not trimmed"
}
has_newest() { [ "$(urdctl get key --print-value-only)" = new ] || wrong "$1 lacks the last write"; }

for first_copy in stopped running; do
    rm -rf "$T/data" "$T/backup"
    serve --snapshot-count 5
    urdctl put key old >/dev/null
    if [ $first_copy = stopped ]; then stop; else kill -STOP "$pid"; fi
    cp -a "$T/data" "$T/backup"
    if [ $first_copy = stopped ]; then serve --snapshot-count 5; else kill -CONT "$pid"; fi
    outdate_backup
    urdctl put key new >/dev/null
    stop
    cp -a "$T/data/." "$T/backup"

    rm -r "$T/data"
    urdutl snapshot restore "$T/backup/member/snap/db" --skip-hash-check --name m --data-dir "$T/data" "${FIRST[@]}" >"$T/out" 2>&1 ||
        wrong "no restore: $(last_words "$T/out")"
    serve && has_newest "the restore" && stop
    rm -r "$T/data" && mv "$T/backup" "$T/data"
    serve && has_newest "the backup" && stop
    ls "$T"/data/member/wal/.leftovers/*.segment >/dev/null || wrong "the old segments are not kept"
    serve && has_newest "the next start" && stop
done

# A drill on the backup of a running member leaves segments with higher numbers than the member's own.
serve && urdctl put key old >/dev/null
copy_running() { kill -STOP "$original" && cp -a "$T/data/." "$T/backup"; kill -CONT "$original"; }
original=$pid && copy_running
for _ in 1 2; do
    member --data-dir "$T/backup" --listen-client-urls http://127.0.0.1:2479 --listen-peer-urls http://127.0.0.1:2480
    C=2479 healthy && stop || wrong "no drill: $(last_words)"
done
urdctl put key new >/dev/null && pid=$original && stop
cp -a "$T/data/." "$T/backup" && rm -r "$T/data" && mv "$T/backup" "$T/data"
serve && has_newest "the backup after a drill" && stop

# A drill on the backup leaves a checkpoint with the same indexes and terms, which the refresh skips.
cp -a "$T/data" "$T/backup"
serve --data-dir "$T/backup" && urdctl put key drill >/dev/null && urdctl defrag >/dev/null && stop
serve && urdctl put key newer >/dev/null && urdctl put other 1 >/dev/null && stop
tar -C "$T/data" --exclude member/snap/urd/tree -c . | tar -C "$T/backup" -x
member --data-dir "$T/backup"
! healthy && last_words | grep -q 'does not belong to its log' || wrong "a mixture is not refused: $(last_words)"
right

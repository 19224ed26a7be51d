#!/usr/bin/env bash
# A single member has lost files, so no peer can repair it.
. "$(dirname "$0")/remedies.bash"
ARCHIVE=(--archive-dir "$T/archive" --archive-interval 100ms)
# Incompressible text that keeps the damage away from the pages which startup reads.
filler() { openssl rand -base64 30000; }
is_archived() { urdutl archive list "$T/archive" 2>/dev/null | grep -q ' to 3, '; }
serve "${FIRST[@]}" "${ARCHIVE[@]}" && put value && must urdctl put victim "$(filler)to-be-damaged$(filler)"
must eventually is_archived && must urdctl defrag && must urdctl snapshot save "$T/snapshot"
kill -STOP "$pid" && must cp -a "$T/data" "$T/live" && kill -CONT "$pid"
stop && cp -a "$T/data" "$T/stopped"

reset_to live && rm "$STATE"/tree/*.history
refused 'the copy is incomplete.*Take another copy, best of a stopped member'
reset_to stopped
serves value

reset_to stopped && rm "$STATE"/tree/*.history
refused 'cannot repair.*with `urdutl snapshot restore`'
move_away "$T/data" && restore "$T/snapshot"
serves value

reset_to stopped && rm -r "$MEMBER/wal"
refused 'holds no log'
mv "$T/data" "$T/rest"
! "${URD%/*}/urdutl" snapshot restore --skip-hash-check "$T/rest/member/snap/db" --data-dir "$T/data" 2>"$T/out" &&
    grep -q -- --without-log "$T/out" || wrong "a restore drops the log without being asked"
restore --without-log "$T/rest/member/snap/db"
serves value

# The log of a restored member does not reach back to its first write.
rm "$STATE"/tree/*
refused 'the log or the checkpoint was lost'
move_away "$T/data" && restore "$T/snapshot"
serves value

reset_to stopped && rm "$STATE"/tree/*.history
refused 'cannot repair.*restore revision 3 .*with `urdutl restore' "${ARCHIVE[@]}"
move_away "$T/data"
must eval "$(printed 'urdutl restore [^`]+')" --name m "${FIRST[@]}" --data-dir "$T/data"
serves value

reset_to stopped && LC_ALL=C sed -i s/to-be-damaged/it-is-damaged/ "$STATE"/tree/*.history
serve
"${URD%/*}/urdctl" --command-timeout 30s get victim >/dev/null 2>&1 &
reader=$!
pids+=("$reader")
exits_with 'cannot repair.*read what is left, remove'
{ kill "$reader"; wait "$reader"; } 2>/dev/null
must rm $(printed 'remove \K\S+repair\.\*')
serves value
right

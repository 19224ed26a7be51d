#!/bin/bash
# A member listens on a unix socket in its data directory, also after a crash. A second member cannot share its --wal-dir.
. "$(dirname "$0")/preamble.sh"
for start in first second; do
    [ $start = first ] || kill -9 "$pid"
    serve --wal-dir "$T/wal" --listen-client-urls "http://127.0.0.1:$C,unix://$T/data/socket"
    eventually curl -sfm 5 --unix-socket "$T/data/socket" http://localhost/health >/dev/null || wrong "no socket at the $start start"
done
"$URD" --data-dir "$T/other" --wal-dir "$T/wal" >"$T/out" 2>&1
grep -q "$T/wal is in use .* another --wal-dir" "$T/out" || wrong "the second member says: $(last_words "$T/out")"

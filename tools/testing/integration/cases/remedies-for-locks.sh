#!/usr/bin/env bash
# Another server uses the data directory or the log. Both refusals wait for the lock first, so they run at the same time.
. "$(dirname "$0")/remedies.bash"
serve "${FIRST[@]}" --wal-dir "$T/log" && put value
first=$pid
"$URD" --name m --data-dir "$T/other" --wal-dir "$T/log" "${URLS[@]}" 2>"$T/other.log" &
second=$!
pids+=("$second")
"$URD" --name m --data-dir "$T/data" --wal-dir "$T/log" "${URLS[@]}" 2>"$T/same.log" &
pids+=($!)
pid=$! exits_with 'data directory .* is in use by another server: stop that one' "$T/same.log"
pid=$second exits_with 'log directory .* is in use by another server.*choose another --wal-dir' "$T/other.log"
pid=$first stop
serves value --wal-dir "$T/log"
serves '' --data-dir "$T/other" --wal-dir "$T/other-log"
right

#!/bin/bash
# urdctl resumes the watch of a quiet key at its last progress notification, so that an earlier compaction does not end it.
. "$(dirname "$0")/preamble.sh"
urdctl=$(dirname "$URD")/urdctl
ctl() { "$urdctl" --command-timeout 30s "$@" >"$T/out" 2>&1 || wrong "$*: $(last_words "$T/out")"; }
serve --watch-progress-notify-interval 100ms
"$urdctl" watch --progress-notify --rev 1 quiet >"$T/events" 2>&1 &
pids+=($!)
for value in 2 3 4; do ctl put busy $value; done
eventually grep -q "progress notify: 4" "$T/events" || wrong "no progress: $(last_words "$T/events")"
ctl compaction 4
stop
serve
ctl put quiet changed
eventually grep -q changed "$T/events" || wrong "the watch has ended: $(last_words "$T/events")"

#!/bin/bash
# A start that fails ends its log with the level "fatal", as etcd's does. The level "warning" means "warn".
. "$(dirname "$0")/preamble.sh"
ETCD_LOG_LEVEL=warning serve
grep -q '"level":"info"' "$T/m.log" && wrong "the level warning has no effect"
for level in info fatal; do
    "$URD" --data-dir "$T/second" "${URLS[@]}" --log-level $level 2>"$T/second.log"
    last_words "$T/second.log" | grep -q '"level":"fatal"' || wrong "a port is taken: $(last_words "$T/second.log")"
done
right

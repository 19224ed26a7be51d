#!/bin/bash
# The alerts pass their unit tests, and a healthy cluster raises none of them and has no finding.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/doctor-preamble.sh"
PATH=$PATH:$(dirname "$URD")/../conda/bin
for tool in helm promtool; do command -v $tool >/dev/null || untried "it needs $tool"; done
"$MONITORING/test" || wrong "the unit tests of the alerts fail"

PATIENT=--election-timeout=3000
for n in 0 1 2; do up $n --archive-dir="archive$n" --audit-log="audit$n"; done
is_cured
# The doctor judges latency and failures by three intervals of ten seconds, so the load has to last longer than that.
work() { put_random key 1000 && urdctl get key >/dev/null; }
repeat work
end=$((SECONDS + 35))
is_silent "Urd.*"
while [ $SECONDS -lt $end ]; do
    finds 0 'is healthy'
    sleep 5
done
is_silent "Urd.*"
stop_repeating
right

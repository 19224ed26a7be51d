#!/usr/bin/env bash
# Two members start before their volumes are mounted, while the third is down. They must wait, and say for whom.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
has_account() { [ "$(at "$1" get account --print-value-only 2>/dev/null)" = 1000 ]; }

start_members 012
eventually at 0 put account 1000 >/dev/null 2>&1 || wrong "no cluster: $(last_words "$T/m0.log")"
end_members KILL 0 1 2
for n in 0 1; do mv "$T/m$n" "$T/volume$n"; done
start_members 01
sleep 3
at 0 get account >/dev/null 2>&1 && wrong "two empty members serve an empty database"
eventually logs 0 'm2 at .* is missing.*--bootstrap-with=majority' || wrong "the log says: $(last_words "$T/m0.log")"

# They must not write to the volumes that appear while they wait.
for n in 0 1; do mv "$T/m$n" "$T/covered$n" && mv "$T/volume$n" "$T/m$n"; done
for n in 0 1; do
    eventually logs $n 'was exchanged during startup' || wrong "member $n goes on: $(last_words "$T/m$n.log")"
    wait "${pid_of[n]}"
done
start_members 012
eventually has_account 0 || wrong "the cluster does not return with its data: $(last_words "$T/m0.log")"
right

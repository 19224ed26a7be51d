#!/bin/bash
# `urdctl revert` advises to repeat the command only after an error that may pass.
. "$(dirname "$0")/preamble.sh"
PATH=${URD%/*}:$PATH
must() { urdctl "$@" >"$T/output" 2>&1 || wrong "$* fails: $(last_words "$T/output")"; }
revert() { urdctl revert --prefix /app/ --to-revision 2 "$@" 2>"$T/said" >/dev/null; }
advises() { grep -q "^Error: $1" "$T/said" || wrong "not '$1', but: $(last_words "$T/said")"; }

serve --bcrypt-cost 4 --quota-backend-bytes 100000
must put /app/a 1
must del /app/a

# The member is paused while the command waits for its answer.
{ eventually grep -qs 'yes/no' "$T/said" && kill -STOP "$pid"; echo yes; } | revert --command-timeout 3s
kill -CONT "$pid"
advises 'repeat the command'
must put /app/a 2

head -c 200000 /dev/zero | urdctl put large >/dev/null 2>&1 && wrong "the quota does not hold"
revert --yes
advises 'free some space'
must alarm disarm

must role add reader
must role grant-permission reader --prefix read /app/
must user add bob:sesame
must user grant-role bob reader
must --user root:sesame auth enable --create-root
revert --yes --user bob:sesame
advises 'the user needs permission'
right

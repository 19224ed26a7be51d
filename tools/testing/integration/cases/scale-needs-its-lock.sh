#!/bin/bash
# Under NOSPACE, `member scale` cannot take its lock. It must change nothing then, because no later run could stop it.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
ONE=m=http://127.0.0.1:$P
scale() { timeout 20 urdctl member scale "$@" >"$T/out" 2>&1; }
fill() { ! head -c 100000 /dev/urandom | urdctl put key >/dev/null 2>&1 && urdctl alarm list | grep -q NOSPACE; }

serve "${FIRST[@]}" --quota-backend-bytes 200000
eventually fill || wrong "no alarm"
! scale "$ONE,other=http://127.0.0.1:1" && grep -q 'cannot take the lock' "$T/out" || wrong "it runs: $(last_words "$T/out")"
[ "$(urdctl member list | wc -l)" = 1 ] || wrong "a member was added"
scale "$ONE" || wrong "it fails with nothing to do: $(last_words "$T/out")"
urdctl member add other --learner --peer-urls http://127.0.0.1:1 >/dev/null || wrong "the remedy fails"
right

#!/bin/bash
# A member runs on an old copy of its directory for a moment. That must not make a restore after a restore ask for a timeline.
. "$(dirname "$0")/preamble.sh"
PLACE=directory
. "$(dirname "$0")/../archive/steps.sh"

start data "${ARCHIVE[@]}" && put key first && archived && stop
cp -a data copy
start data "${ARCHIVE[@]}" && put key second && archived && stop
start copy "${ARCHIVE[@]}" && archived && stop
start data "${ARCHIVE[@]}" && put key third && archived && stop
[ "$(urdutl archive list "$URL" | grep -c ^timeline)" = 2 ] || wrong "the copy has no timeline of its own"

restore "${ARCHIVE[@]}"
has key third "the first restore"
put key fourth && archived && stop
restore
has key fourth "the second restore"
right

#!/bin/bash
# A new key, refused deletions, a vanished base, a short outage and a stop during a base: the newest state stays restorable.
. "$(dirname "$0")/preamble.sh"
. "$(dirname "$0")/../archive/steps.sh"
verified() { urdutl archive verify "$URL" --endpoints "$ETCDCTL_ENDPOINTS" "$@" >out 2>&1; }

for name in first second; do age-keygen -o $name.key 2>/dev/null || wrong "age-keygen fails"; done
start data "${ARCHIVE[@]}" --archive-recipient "$(age-keygen -y first.key)"
put a 1
archived
stop
start data "${ARCHIVE[@]}" --archive-recipient "$(age-keygen -y first.key),$(age-keygen -y second.key)"
put a 2
archived
verified --identity second.key || wrong "the new key alone does not restore: $(last_words out)"
stop

touch locked
start data "${ARCHIVE[@]}" --archive-retention 1s
is_refused() { put a 3 && [ "$(metric refused_removals_total)" -gt 3 ]; }
eventually is_refused || wrong "no deletion is refused"
archived
[ "$(metric failing)" = 0 ] && verified || wrong "refused deletions hinder the archive: $(last_words out)"
rm locked
is_expired() { ! ls objects | grep -q '\.age$'; }
eventually is_expired || wrong "old objects stay when they may be deleted"

rm objects/*.base
eventually verified || wrong "a vanished base is not replaced: $(last_words out)"
stop

# The base now has three parts.
start data
for n in $(seq 18); do head -c 1000000 /dev/urandom | put "large/$n"; done
stop
rm objects/*
touch fails
start data "${ARCHIVE[@]}"
is_failing() { [ "$(metric failing)" = 1 ]; }
eventually is_failing && [ -e failed ] || wrong "the outage is not reported"
[ "$(metric revision)" = 0 ] || wrong "the metrics name a revision that has no base"
rm fails
archived
[ "$(grep -c -x -e begin -e 'part 1' requests)" = 2 ] || wrong "the outage has repeated the base: $(xargs <requests)"
put a 4
stop

touch hangs
start data --archive-url "$URL" --archive-retention 1s --archive-interval 1h
eventually test -e waiting || wrong "no base is begun"
put last kept
stop
restore
has last kept "a stop during a base loses the last entries"
right

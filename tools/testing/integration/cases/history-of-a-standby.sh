#!/bin/bash
# A standby does not follow a source that was restored from an older backup. Its take-over branches from the timeline that it copied.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
# Prints the origin and the timeline of the member at a port.
history_at() { ETCDCTL_ENDPOINTS=127.0.0.1:$1 urdctl endpoint status --history | awk -F ', ' '{ print $(NF - 1), $NF }'; }
# Prints a field of the history in a stopped member's directory.
stored() { urdutl status --data-dir "$T/$1" | sed -n "s/^history\.$2: //p"; }
S=$((C + 10))
standby() { ETCDCTL_ENDPOINTS=127.0.0.1:$S urdctl --command-timeout 30s "$@" 2>&1; }
put() { urdctl --command-timeout 30s put "$@" >/dev/null || wrong "a put fails"; }
serve "${FIRST[@]}"
wait_for_newest_version
source=$pid
put a old
urdctl snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no snapshot"
put a copied
read -r origin timeline < <(history_at $C)
index=$(urdctl endpoint status -w json | grep -oP '"raftAppliedIndex":\K\d+')
one_of_three 1 --initial-cluster "m1=http://127.0.0.1:$((P + 10))" --migrate-from "http://127.0.0.1:$C"
follower=$pid
has_caught_up() { curl -sm 5 "http://127.0.0.1:$S/metrics" | grep '^urd_migration_caught_up_time_seconds [1-9]' >/dev/null; }
eventually has_caught_up || wrong "the standby does not follow: $(last_words "$T/m1.log")"

# The restored source has the same cluster id, and passes the copied revision with other changes.
kill -STOP "$follower"
kill -9 "$source"
wait "$source" 2>/dev/null
rm -r "$T/data"
urdutl snapshot restore "$T/backup" --name m --data-dir "$T/data" "${FIRST[@]}" >/dev/null || wrong "no restore"
serve "${FIRST[@]}"
put b 1
put b 2
kill -CONT "$follower"
is_refused() { standby migrate status | grep 'does not continue revision 3' >/dev/null; }
eventually is_refused || wrong "the standby does not notice: $(standby migrate status)"
stop

standby migrate finish --source-lost >"$T/out" || wrong "no take-over: $(cat "$T/out")"
[ "$(standby get '' --prefix | xargs)" = 'a copied' ] || wrong "the standby has: $(standby get '' --prefix)"
taken=$(history_at $S)
[[ $taken =~ ^$origin\ [0-9a-f]{16}$ && $taken != *$timeline ]] || wrong "the standby has $taken, its source had $origin $timeline"
pid=$follower
stop
parent=$(for it in timeline index revision; do stored m1 parent.$it; done | xargs)
[ "$parent" = "$timeline $index 3" ] || wrong "the parent is $parent, not $timeline $index 3"
right

#!/bin/bash
# A standby follows its source across the gaps of recoveries that have lost nothing, without a new copy, and then takes over from it.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
put() { at 0 put key "$1" >/dev/null || wrong "a put fails"; }
revision() { at "$1" get key --consistency s -w json | grep -oP '"revision":\K\d+'; }
is_copied() { [ "$(revision 1)" = "$(revision 0)" ]; } 2>/dev/null
recover() {
    pid=$source
    stop
    serve "${FIRST[@]}" --force-new-cluster
    stop
    serve "${FIRST[@]}"
    source=$pid
}
serve "${FIRST[@]}"
source=$pid
put one && put two && put three
one_of_three 1 --initial-cluster "m1=http://127.0.0.1:$((P + 10))" --migrate-from "http://127.0.0.1:$C"
eventually is_copied || wrong "the standby does not follow: $(last_words "$T/m1.log")"
C=$((C + 10)) wait_for_newest_version

recover
put four
eventually is_copied || wrong "the standby does not copy the first write: $(at 1 migrate status)"
at 0 compaction 3 >/dev/null
is_compacted() { at 1 get key --consistency s --rev "$1" 2>&1 | grep -q compacted; }
eventually is_compacted 2 && ! is_compacted 3 && is_compacted 9 || wrong "the standby has another history than its source"

recover
timeout 30 etcdctl watch key --rev $(($(revision 0) + 9)) 2>&1 | grep -q compacted || wrong "the gap is not passed"
eventually is_copied || wrong "the standby does not pass the gap: $(at 1 migrate status)"
[ "$(grep -c 'copying a snapshot' "$T/m1.log")" = 1 ] || wrong "the standby has made a new copy"

recover
lost=$(($(revision 0) + 9))
eventually is_compacted $lost && at 0 compaction $lost >/dev/null || wrong "the standby does not learn of the gap"
eventually is_copied || wrong "the standby does not follow a compaction across the gap: $(at 1 migrate status)"
put five
eventually is_copied || wrong "the standby does not copy the write after that compaction"
eventually at 1 migrate finish >"$T/out" 2>&1 || wrong "no switch: $(cat "$T/out")"
right

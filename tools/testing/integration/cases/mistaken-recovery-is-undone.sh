#!/bin/bash
# A lagging member with a leftover --force-new-cluster boots first. The two with newer data get their cluster back with --reinstate.
. "$(dirname "$0")/preamble.sh"
start_members 012
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
end_members KILL 0
eventually at 1 put key newer >/dev/null 2>&1 || wrong "no put"
end_members KILL 1 2
start_members 0 --force-new-cluster
eventually are_ready 0 || wrong "no forced cluster: $(last_words "$T/m0.log")"
for flag in '' --reinstate; do
    start_members 12 $flag
    eventually is_in_state superseded 1 2 || wrong "both sides serve with '$flag'"
    for n in 1 2; do eventually grep -q Recovery "$T/m$n/member/snap/urd/disk" || wrong "the verdict is not stored"; done
    end_members TERM 1 2
done
logs 1 'is superseded.*--reinstate' || wrong "the log does not name the remedy"
end_members KILL 0
for flag in --reinstate ''; do
    start_members 12 $flag
    eventually are_ready 1 2 || wrong "not reinstated with '$flag': $(last_words "$T/m1.log")"
    [ "$(eventually at 2 get key --print-value-only)" = newer ] || wrong "the newer data are gone"
    end_members KILL 1 2
done
right

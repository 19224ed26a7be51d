#!/bin/bash
# Members that a supervisor starts with the same flags each time, as pods are: the cluster shrinks and grows by `member scale`, and a
# file names the survivor of a lost majority.
. "$(dirname "$0")/preamble.sh"
FLAGS=(--auto-rejoin --reset-when-removed --survivor-file "$T/survivor")
has_voters() { [ "$(at 0 member list | grep -c 'started, m.*false$')" = "$1" ]; }
scale() { timeout 60 "$(dirname "$URD")/urdctl" member scale "$@" >"$T/out" 2>&1; }
has_ended() { ! kill -0 "${pid_of[$1]}" 2>/dev/null; }

start_members 012 "${FLAGS[@]}"
eventually are_ready 0 1 2 && eventually at 0 put key value >/dev/null || wrong "no cluster: $(last_words "$T/m0.log")"
! scale other=http://127.0.0.1:1 && grep -q 'no current member' "$T/out" || wrong "a list without a current member is taken"

# A later run ends an earlier one, which waits for a member that never starts.
"$(dirname "$URD")/urdctl" member scale "$THREE,m3=http://127.0.0.1:1" >"$T/earlier" 2>&1 &
earlier=$!
pids+=("$earlier")
eventually grep -qs 'has not started' "$T/earlier" && scale "$THREE" || wrong "the learner is not added and removed"
wait $earlier
[ $? = 6 ] && [ "$(at 0 member list | wc -l)" = 3 ] || wrong "the earlier run goes on: $(last_words "$T/earlier")"

# While m1 is down, m2 cannot leave. m1 learns of its removal only at a later start.
end_members KILL 1
! timeout 5 "$(dirname "$URD")/urdctl" member scale "${THREE%,*}" 2>"$T/out" || wrong "m2 has left, and the majority with it"
grep -q 'waiting: m2 cannot leave yet' "$T/out" || wrong "it does not say why it waits: $(last_words "$T/out")"
scale "${THREE%%,*},${THREE##*,}" && scale "${THREE%%,*}" && has_voters 1 || wrong "it does not shrink: $(last_words "$T/out")"
start_members 1 "${FLAGS[@]}"
eventually has_ended 1 && eventually has_ended 2 || wrong "a removed member goes on"
[ -d "$T/m1/.removed/wal" ] && [ -d "$T/m2/.removed/wal" ] || wrong "the data of a removed member are not aside"
start_members 12 "${FLAGS[@]}"
scale "$THREE" && has_voters 3 || wrong "it does not grow: $(last_words "$T/out")"

# A name that comes while the cluster has a leader is spent, and does nothing at the next fault.
echo m0 >"$T/survivor"
eventually logs 0 'no further effect' || wrong "the name is not spent"
end_members KILL 1 2
sleep 7
! has_ended 0 || wrong "a spent name has ended the member"
: >"$T/survivor"
eventually test ! -e "$T/m0/member/snap/urd/survived" || wrong "the name stays spent"

rm -r "$T/m1" "$T/m2"
start_members 12 "${FLAGS[@]}"
echo m0 >"$T/survivor"
eventually has_ended 0 || wrong "the survivor does not end"
start_members 0 "${FLAGS[@]}"
eventually at 0 put forced yes >/dev/null || wrong "the survivor takes no write"
[ -e "$T/m0/member/snap/urd/survived" ] || wrong "the survivor takes writes before its name is spent"
scale "$THREE" && has_voters 3 || wrong "the cluster does not come back: $(last_words "$T/out")"
[ "$(eventually at 2 get key --print-value-only)" = value ] || wrong "the key is lost"

# A named member that starts beside a running majority forces nothing.
end_members KILL 2
echo m2 >"$T/survivor"
start_members 2 "${FLAGS[@]}"
eventually has_ended 2 && logs 2 'start the member again' || wrong "it is not refused: $(last_words "$T/m2.log")"
start_members 2 "${FLAGS[@]}"
eventually are_ready 2 && has_voters 3 || wrong "it does not stay in the cluster: $(last_words "$T/m2.log")"
right

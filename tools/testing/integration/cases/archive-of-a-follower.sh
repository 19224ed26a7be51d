#!/bin/bash
# A follower with its own archive misses a write. It cannot date that write, so a restore to a time during its absence is refused.
# If it misses only a change of the leader, that time can be restored.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"

start_follower() { start_members 2 --archive-dir "$T/archive" --archive-interval 100ms; }
has_archived() { curl -sm 5 "http://127.0.0.1:$((C + 20))/metrics" | grep -qx "urd_archive_revision $1"; }
restores() { rm -rf "$T/restored" && "$(dirname "$URD")/urdutl" restore --archive "$T/archive" --data-dir "$T/restored" "$@" >"$T/out" 2>&1; }
now() { date -u +%FT%T.%3NZ; }

start_members 01
start_follower
eventually at 0 get key >/dev/null 2>&1 && eventually elect 0 || wrong "m0 does not lead"
at 0 put key first >/dev/null && eventually has_archived 2 || wrong "m2 archives nothing"
idle=$(now)
end_members TERM 2
eventually elect 1 || wrong "m1 does not lead"
sleep 1.1
start_follower
eventually at 2 get key >/dev/null 2>&1 || wrong "m2 does not return"
sleep 1 # for m2 to confirm that it is current
at 0 put key second >/dev/null && eventually has_archived 3 || wrong "m2 archives nothing after its return"
end_members TERM 2
eventually elect 0 || wrong "m0 does not lead again"
at 0 put key missed >/dev/null || wrong "a put fails"
absent=$(now)
sleep 1.1
start_follower
eventually has_archived 4 && eventually at 2 get key >/dev/null 2>&1 || wrong "m2 does not catch up"
sleep 1
present=$(now)
sleep 0.01
at 0 put key last >/dev/null && eventually has_archived 5 || wrong "m2 stops archiving"
kill -STOP "${pid_of[2]}"
at 0 put key unseen >/dev/null || wrong "a put fails"
paused=$(now)
sleep 2.1
kill -CONT "${pid_of[2]}"
eventually has_archived 6 || wrong "m2 archives nothing after its pause"
end_members TERM 2

restores --to-time "$idle" && grep -q 'revision 2 ' "$T/out" || wrong "before an idle absence: $(last_words "$T/out")"
! restores --to-time "$absent" && grep -q 'ambiguous.*revisions 3 .* to 4 ' "$T/out" || wrong "during the absence: $(last_words "$T/out")"
! restores --to-time "$paused" && grep -q 'ambiguous.*revisions 5 .* to 6 ' "$T/out" || wrong "during the pause: $(last_words "$T/out")"
restores --to-time "$present" && grep -q 'revision 4 ' "$T/out" || wrong "after the absence: $(last_words "$T/out")"
right

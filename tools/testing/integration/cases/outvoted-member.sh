#!/usr/bin/env bash
# Two members start on empty volumes while the third is paused. It must not serve beside them, and must serve again once they have
# their own volumes back.
. "$(dirname "$0")/preamble.sh"
reads() { [ "$(at 0 get owner --consistency s --print-value-only 2>/dev/null)" = old ]; }

start_members 012
eventually are_ready 0 1 2 && eventually at 0 put owner old >/dev/null 2>&1 || wrong "no cluster: $(last_words "$T/m0.log")"
end_members KILL 1 2
eventually reads || wrong "a member without a quorum serves no serializable read"
kill -STOP "${pid_of[0]}"
start_members 1 --data-dir "$T/empty1" --bootstrap-with majority
start_members 2 --data-dir "$T/empty2" --bootstrap-with majority
C=$((C + 20)) healthy || wrong "two of three form no cluster: $(last_words "$T/m2.log")"
kill -CONT "${pid_of[0]}"
eventually is_in_state outvoted 0 && ! reads || wrong "both sides serve: $(last_words "$T/m0.log")"
end_members KILL 1 2
start_members 12
eventually are_ready 0 && reads || wrong "it does not serve again: $(last_words "$T/m0.log")"
right

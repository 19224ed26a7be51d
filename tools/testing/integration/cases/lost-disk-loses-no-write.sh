#!/usr/bin/env bash
# One member misses a write. Then all go down, and another one loses its disk. It must not help the lagging member to a majority,
# with or without --auto-rejoin, and whichever --initial-cluster-state it has.
. "$(dirname "$0")/preamble.sh"
reads() { [ "$(at "$1" get account --print-value-only 2>/dev/null)" = "$2" ]; }
has_ended() { ! kill -0 "${pid_of[$1]}" 2>/dev/null; }

start_members 012 --auto-rejoin
# m2 must have stored that m1 has served. Otherwise the empty m1 is not refused, but waits for a proof.
eventually are_ready 0 1 2 && eventually at 0 put account old >/dev/null 2>&1 && eventually reads 2 old ||
    wrong "no cluster: $(last_words "$T/m0.log")"
end_members TERM 2
eventually at 0 put account new >/dev/null 2>&1 || wrong "a put fails without the third member"
end_members KILL 0 1
rm -r "$T/m1"

start_members 1
eventually logs 1 'needs all members' || wrong "the empty member does not wait: $(last_words "$T/m1.log")"
start_members 2 --auto-rejoin
for state in new existing; do
    [ $state = new ] || start_members 1 --initial-cluster-state existing
    eventually has_ended 1 || wrong "with the state $state, it still runs: $(last_words "$T/m1.log")"
    wait "${pid_of[1]}" && wrong "the start with the state $state succeeds"
    last_words "$T/m1.log" | grep -q 'already been bootstrapped' || wrong "with the state $state: $(last_words "$T/m1.log")"
done

start_members 1 --auto-rejoin
eventually logs 1 'cannot replace the former member yet' || wrong "it does not wait for a leader: $(last_words "$T/m1.log")"
are_ready 2 && wrong "the lagging member is ready"
start_members 0 --auto-rejoin
eventually reads 1 new && reads 2 new || wrong "the write is lost, or the member does not rejoin: $(last_words "$T/m1.log")"
right

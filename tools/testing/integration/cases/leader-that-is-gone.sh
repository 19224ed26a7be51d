#!/bin/bash
# Followers do not wait for the election timeout if their leader is killed, nor by default if it is frozen. Members that are all
# stopped at once do not pass leadership round.
. "$(dirname "$0")/preamble.sh"
term() { at "$1" endpoint status -w json | grep -oP '"raftTerm":\K\d+'; }
puts() { at "$1" put key value >/dev/null 2>&1; }

start_members 012
eventually are_ready 0 1 2 && eventually elect 0 || wrong "no cluster: $(last_words "$T/m0.log")"
kill -STOP "${pid_of[0]}"
eventually puts 1 || wrong "no put after the leader was frozen"
logs 1 "the leader is silent" || logs 2 "the leader is silent" || wrong "no follower has suspected the frozen leader"
kill -CONT "${pid_of[0]}"

# With this timeout, only the end of the leader's connections can cause an election within the time of `eventually`.
for n in 1 2 0; do
    end_members TERM $n
    start_members $n --election-timeout=50000
    eventually are_ready $n || wrong "m$n does not come back"
done
eventually elect 0 || wrong "m0 does not lead"
end_members KILL 0
eventually puts 1 || wrong "no put after the leader was killed: $(last_words "$T/m1.log")"
start_members 0 --election-timeout=50000
eventually are_ready 0 1 2 || wrong "the killed member does not come back"

before=$(term 0)
end_members TERM 0 1 2
after=$(cat "$T"/m?.log | grep -oP '"term":\K\d+' | sort -n | tail -n 1)
[ $((after - before)) -le 2 ] || wrong "a stop of all members has taken $((after - before)) terms"
right

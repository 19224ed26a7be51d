#!/bin/bash
# A copy of m2 acknowledges a write while m1 and m2 are down. The leader dies, and those two return. They must not elect a leader
# without that write, and the remedy in their logs must work.
. "$(dirname "$0")/preamble.sh"
start_copy() { THREE=m5=http://127.0.0.1:$((P + 50)) start_members 5; }
start_members 012
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
end_members TERM 2
cp -a "$T/m2" "$T/m5"
start_copy
eventually are_ready 5 || wrong "the copy does not count: $(last_words "$T/m5.log")"
end_members TERM 1
eventually at 5 put key kept || wrong "no put"
end_members KILL 0

start_members 2
eventually logs 2 'is a clone of member' || wrong "the original does not meet its copy: $(last_words "$T/m2.log")"
start_members 1
eventually logs 2 'an election waits' || wrong "no election is held up: $(last_words "$T/m2.log")"
are_ready 1 && wrong "m1 serves without the write"
end_members KILL 2 5
start_copy
has_write() { at 1 get key | grep -q kept; }
eventually has_write || wrong "the write is lost: $(last_words "$T/m1.log")"
right

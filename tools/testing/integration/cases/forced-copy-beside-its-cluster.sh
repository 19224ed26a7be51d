#!/bin/bash
# To test a backup, a copy of a member's directory starts at another address with --force-new-cluster, while the whole cluster runs.
. "$(dirname "$0")/preamble.sh"
reads() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
start_members 012
eventually at 2 put key saved >/dev/null 2>&1 || wrong "no cluster"
end_members TERM 2
cp -a "$T/m2" "$T/m5"
start_members 2
eventually are_ready 0 1 2 || wrong "no restart"

THREE=m5=http://127.0.0.1:$((P + 50)) start_members 5 --force-new-cluster
eventually reads 5 saved || wrong "the copy does not serve: $(last_words "$T/m5.log")"
at 5 put key tried >/dev/null || wrong "the copy takes no put"
# Allow time for the copy to meet its original.
sleep 5
eventually reads 5 tried || wrong "the copy has stopped: $(last_words "$T/m5.log")"
for n in 0 1 2; do
    eventually reads $n saved || wrong "member $n has suffered: $(last_words "$T/m$n.log")"
done
right

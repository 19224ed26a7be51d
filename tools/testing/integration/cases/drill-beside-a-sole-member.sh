#!/usr/bin/env bash
# A copy of a sole member runs at another address, forced or not, and gets a member that dials the original's address. The original
# must keep serving, while the copy runs and after it has stopped.
. "$(dirname "$0")/preamble.sh"
peer_url() { echo "http://127.0.0.1:$((P + 10 * $1))"; }
put() { eventually at "$1" put owner "$1" >/dev/null 2>&1 || wrong "a put at $1 fails: $(last_words "$T/m$1.log")"; }
has_met() { metric 0 urd_history_conflicts | grep -q ' 1$'; }

THREE=m0=$(peer_url 0)
start_members 0
put 0
id=$(at 0 member list | cut -d, -f1)
end_members TERM 0
for forces in false true; do
    rm -rf "$T"/m[12] && cp -a "$T/m0" "$T/m1"
    start_members 1 --force-new-cluster=$forces
    eventually at 1 member update "$id" --peer-urls "$(peer_url 1)" >/dev/null 2>&1 || wrong "the copy does not start"
    eventually at 1 member add m2 --peer-urls "$(peer_url 2)" >/dev/null 2>&1 || wrong "no member is added"
    start_members 2 --initial-cluster "m1=$(peer_url 1),m2=$(peer_url 2)" --initial-cluster-state existing
    put 2
    eventually at 2 member update "$id" --peer-urls "$(peer_url 0)" >/dev/null 2>&1 || wrong "the address is not changed"
    start_members 0
    eventually has_met || wrong "the drill does not reach the original: $(last_words "$T/m2.log")"
    put 0
    end_members KILL 0 1
    start_members 0
    eventually has_met || wrong "the added member does not reach the original: $(last_words "$T/m2.log")"
    put 0
    end_members KILL 0 2
done
right

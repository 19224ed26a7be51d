#!/usr/bin/env bash
# As in etcd, --force-new-cluster does not count without data: the member waits for the other bootstrap peers.
. "$(dirname "$0")/preamble.sh"
start_members 0 --force-new-cluster
eventually logs 0 'needs all members' && logs 0 'ignoring --force-new-cluster' || wrong "it does not wait: $(last_words "$T/m0.log")"
are_ready 0 && wrong "one of three bootstrap peers serves alone"
start_members 12
eventually are_ready 0 1 && [ "$(at 0 member list | wc -l)" = 3 ] || wrong "no cluster of three: $(last_words "$T/m0.log")"
right

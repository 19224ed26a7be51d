#!/bin/bash
# At the first start only m0 can be dialled, so it can fetch nothing from the others. All three must become ready.
. "$(dirname "$0")/preamble.sh"
# No member can reach both others.
export ETCD_BOOTSTRAP_WITH=majority
start_members 0
for n in 1 2; do start_members $n --listen-peer-urls "http://127.0.0.2:$((P + 10 * n))"; done
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
right

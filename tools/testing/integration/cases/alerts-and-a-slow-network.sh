#!/bin/bash
# The link between two members has a high latency.
. "$(dirname "$0")/doctor-preamble.sh"
PATIENT=--election-timeout=3000
for n in 0 1; do up_behind_proxy $n --initial-cluster="${THREE%,*}"; done
is_cured
touch congested
raises UrdSlowNetwork slow-network 'round trips from m0 to m1 took longer than 150 ms'
rm congested
is_cured
right

#!/bin/bash
# `benchmark --target-leader` sends its requests to the new leader after a change, and says so.
. "$(dirname "$0")/preamble.sh"
PATIENT=--election-timeout=5000
start_members 012
WAIT_SECONDS=90 eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
eventually elect 0 || wrong "no leader: $(last_words "$T/m0.log")"
has_calls() { [ "$(metric "$1" grpc_server_msg_received_total | awk -v name="\"$2\"" 'index($0, name) { sum += $NF } END { print sum + 0 }')" -gt 10 ]; }

for load in put:Put lease-keepalive:LeaseKeepAlive; do
    run "$(dirname "$URD")/benchmark" --endpoints "127.0.0.1:$((C + 20))" --target-leader --clients 4 --conns 2 --threads 2 \
        --duration 10m "${load%:*}" --rate 50
    eventually has_calls 0 "${load#*:}" || wrong "$load: the leader gets no requests: $(last_words)"
    eventually elect 1 || wrong "the leadership does not move"
    eventually has_calls 1 "${load#*:}" || wrong "$load: the new leader gets no requests: $(last_words)"
    kill -INT "$pid"
    wait "$pid"
    grep -q "the leader changed after .* 127.0.0.1:$((C + 10))" "$T/m.log" || wrong "$load: the change is not reported"
    : >"$T/m.log"
    eventually elect 0 || wrong "the leadership does not move back"
done

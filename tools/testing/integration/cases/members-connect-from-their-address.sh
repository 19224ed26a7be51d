#!/bin/bash
# With SetMemberLocalAddr a member connects from its advertised address. Its log has the lines that entry scripts wait for.
. "$(dirname "$0")/preamble.sh"

for n in 1 2; do ip address add "192.0.2.$n/32" dev lo; done
# one NUMBER FLAG...
one() {
    local c="http://127.0.0.$1:$C" p="http://192.0.2.$1:$P"
    "$URD" --name "m$1" --data-dir "$T/m$1" --listen-client-urls "$c" --advertise-client-urls "$c" --listen-peer-urls "$p" \
        --initial-advertise-peer-urls "$p" --initial-cluster "m1=http://192.0.2.1:$P,m2=http://192.0.2.2:$P" \
        --feature-gates SetMemberLocalAddr=true "${@:2}" >>"$T/m$1.log" 2>&1 &
    pid=$!
    pids+=("$pid")
}
logs() { eventually grep -qF "$1" "$T/m2.log" || wrong "the log lacks '$1': $(last_words "$T/m2.log")"; }

one 1
one 2
logs 'established TCP streaming connection with remote peer'
# Without the gate, the kernel would connect from the address that is connected to.
sockets=$(ss -tnH state established dst "192.0.2.1:$P")
grep -qF 192.0.2.2: <<<"$sockets" || wrong "the member connects from another address: $sockets"
curl -s "http://127.0.0.2:$C/metrics" | grep -q '^etcd_server_feature_enabled{name="SetMemberLocalAddr".* 1$' ||
    wrong "the metrics do not show the gate"
kill -9 "$pid"
wait "$pid" 2>/dev/null
one 2 --data-dir "$T/other" --initial-cluster-token other
logs '"error":"cluster ID mismatch"'
right

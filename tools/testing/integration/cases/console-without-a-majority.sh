#!/bin/bash
# A member that restarts without a majority serves its console and its liveness probe, also to clients that offer HTTP/2.
# Other clients wait until it has a majority.
. "$(dirname "$0")/preamble.sh"
start_members 012 --enable-console
eventually are_ready 0 1 2 || wrong "no cluster"
end_members KILL 0 1 2
plain=http://127.0.0.1:$C secure=https://127.0.0.1:$((C + 5))
start_members 0 --enable-console --auto-tls --listen-client-urls "$plain,$secure"
for url in {"$plain","$secure"}/{console/status,livez}; do
    eventually curl -fksm 2 "$url" >/dev/null || wrong "no response at $url: $(last_words "$T/m0.log")"
done
curl -fksm 100 "$secure/v3/kv/put" -d '{"key":"aw=="}' >/dev/null &
client=$!
# A proxy offers both versions of HTTP, and needs HTTP/2 for gRPC. This is a put of the key "k".
printf '\0\0\0\0\3\12\1k' >"$T/put"
curl -ksm 100 -H 'content-type: application/grpc' --data-binary @"$T/put" -D "$T/head" -o /dev/null "$secure/etcdserverpb.KV/Put" &
grpc_client=$!
sleep 11
start_members 1
wait $client || wrong "a waiting client has failed"
wait $grpc_client
grep -q '^grpc-status: 0' "$T/head" || wrong "a waiting gRPC client got: $(cat "$T/head")"
right

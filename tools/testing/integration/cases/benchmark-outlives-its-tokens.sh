#!/bin/bash
# The workloads of `benchmark` that use streams or the gateway log in again when their token expires.
. "$(dirname "$0")/preamble.sh"
BIN=$(dirname "$URD")
cd "$T" || exit 1
issue_certificate server
openssl pkey -in server.key -pubout -out server.pub
URLS=("${URLS[@]/#http:\/\/127.0.0.1:$C/https://127.0.0.1:$C}")
member --cert-file server.pem --key-file server.key --bcrypt-cost 4 --auth-token jwt,pub-key=server.pub,priv-key=server.key,sign-method=ES256,ttl=5s
ctl() { "$BIN/urdctl" --cacert ca.pem --command-timeout 30s "$@" >out 2>&1; }
WAIT_SECONDS=90 eventually ctl put a 1 || wrong "no member: $(last_words out)"
ctl --user root:secret auth enable --create-root || wrong "no member with users: $(last_words out)"

echo secret >password
export BENCHMARK_ENDPOINTS=https://127.0.0.1:$C BENCHMARK_CACERT=ca.pem BENCHMARK_USER=root BENCHMARK_PASSWORD_FILE=password
loads=('lease-keepalive --rate 5' 'gateway put --rate 5' 'watch-resume --watchers 2 --history 2 --rate 2'
    'stm --stm-locker lock-client --clients 3 --rate 5' 'discovery --watchers 1 --ttl 2 --rate 2')
started=()
for load in "${loads[@]}"; do
    read -ra words <<<"$load"
    "$BIN/benchmark" --duration 12s "${words[@]}" >"${load%% *}.out" 2>&1 &
    pids+=($!) started+=($!)
done
for nth in "${!loads[@]}"; do
    wait "${started[nth]}" || wrong "${loads[nth]}: $(tail -n 3 "${loads[nth]%% *}.out" | xargs)"
done

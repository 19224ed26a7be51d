#!/bin/bash
# A gRPC proxy with --endpoints-auto-sync-interval outlives the only member that it was started with.
. "$(dirname "$0")/preamble.sh"

for n in 2 1 0; do one_of_three $n; done
first=$pid
healthy || wrong "no cluster: $(last_words "$T/m0.log")"
run "$URD" grpc-proxy start --listen-addr 127.0.0.1:23790 --endpoints "127.0.0.1:$C" --endpoints-auto-sync-interval 200ms
for port in $((C + 10)) $((C + 20)); do
    eventually grep -q "updated the endpoints.*:$port" "$T/m.log" || wrong "the proxy does not learn of a member: $(last_words)"
done
kill -9 "$first"
ETCDCTL_ENDPOINTS=127.0.0.1:23790
eventually etcdctl put a 1 >/dev/null || wrong "the proxy does not serve: $(last_words)"
right

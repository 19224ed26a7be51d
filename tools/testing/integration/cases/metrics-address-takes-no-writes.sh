#!/bin/bash
# A firewall may keep clients out but let monitoring hosts reach --listen-metrics-urls, so that address must serve only
# metrics and health.
. "$(dirname "$0")/preamble.sh"
M=2381
serve "${FIRST[@]}" --enable-v2=true --listen-metrics-urls "http://127.0.0.1:$M"
for path in metrics health; do
    curl -sf "http://127.0.0.1:$M/$path" >/dev/null || wrong "no /$path there"
done
curl -sf -X PUT "http://127.0.0.1:$M/v2/keys/x" -d value=1 && wrong "a v2 write is taken"
curl -sf "http://127.0.0.1:$M/v2/members" && wrong "the v2 member API is served"
timeout 4 etcdctl --endpoints "127.0.0.1:$M" put x 1 2>/dev/null && wrong "a gRPC put is taken"
right

#!/bin/bash
# While a start waits, --listen-metrics-urls shows a member that is alive, has no leader, and is not ready.
. "$(dirname "$0")/preamble.sh"
M=http://127.0.0.1:$((C + 2))
has_status() { [ "$(curl -sm 5 -o /dev/null -w '%{http_code}' "$M/$1")" = "$2" ]; }
is_starting() {
    eventually has_status livez 200 || wrong "$1: /livez fails"
    curl -s "$M/metrics" | grep -x 'etcd_server_has_leader 0' >/dev/null || wrong "$1: no metrics"
    has_status readyz 503 && has_status health 503 || wrong "$1: it reports that it is ready"
    has_status 'health?serializable=true' 200 || wrong "$1: the older liveness probe fails"
}

# Before the data are open: nothing listens at the address of the discovery cluster.
member --listen-metrics-urls "$M" --discovery-token token --discovery-endpoints 127.0.0.1:2999
is_starting "during the discovery"
stop

one_of_three 0 --bootstrap-with majority
is_starting "without a majority"
one_of_three 1 --bootstrap-with majority
eventually has_status readyz 200 || wrong "it does not become ready with a majority"
curl -s "$M/metrics" | grep -x 'etcd_server_has_leader 1' >/dev/null || wrong "the metrics have no leader"

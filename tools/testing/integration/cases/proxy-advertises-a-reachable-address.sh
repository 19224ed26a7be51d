#!/bin/bash
# A client that syncs its endpoints stays with a gRPC proxy that listens on all addresses, even if it cannot resolve the
# proxy's host name, as between containers.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/preamble.sh"
ip address add 10.0.0.1/32 dev lo
lists() { ETCDCTL_ENDPOINTS=$1 "$(dirname "$URD")/urdctl" member list 2>&1 | grep -qF ", $2,"; }

serve
run "$URD" grpc-proxy start --endpoints "127.0.0.1:$C" --listen-addr 0.0.0.0:23790
for address in 127.0.0.1:23790 10.0.0.1:23790; do
    eventually lists $address $address || wrong "a client of $address is sent elsewhere"
done
run "$URD" grpc-proxy start --endpoints "127.0.0.1:$C" --listen-addr 0.0.0.0:23791 --advertise-client-url proxy:1
eventually lists 127.0.0.1:23791 proxy:1 || wrong "--advertise-client-url is ignored"
curl -s 10.0.0.1:23790/v3/cluster/member/list -d '{}' | grep -qF '"10.0.0.1:23790"' || wrong "a JSON client is sent elsewhere"

HOSTS=DNS:localhost issue_certificate proxy
run "$URD" grpc-proxy start --endpoints "127.0.0.1:$C" --listen-addr 0.0.0.0:23792 --cert-file "$T/proxy.pem" --key-file "$T/proxy.key"
ETCDCTL_CACERT=$T/ca.pem eventually lists https://localhost:23792 localhost:23792 || wrong "the certificate lacks the listed address"
right

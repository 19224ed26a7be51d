#!/bin/bash
# A gRPC proxy uses a renewed --cert for its next connection, unless a common name would make all its clients that user.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
works() { ETCDCTL_ENDPOINTS=127.0.0.1:23790 "$(dirname "$URD")/urdctl" --command-timeout 1s put a 1 >/dev/null 2>&1; }
issue_certificate proxy
rm "$T"/ca.*
issue_certificate server

serve --listen-client-urls "http://127.0.0.1:$C,https://127.0.0.1:2479" --cert-file "$T/server.pem" --key-file "$T/server.key" \
    --trusted-ca-file "$T/ca.pem" --client-cert-auth
run "$URD" grpc-proxy start --endpoints https://127.0.0.1:2479 --listen-addr 127.0.0.1:23790 --cacert "$T/ca.pem" \
    --cert "$T/proxy.pem" --key "$T/proxy.key"
eventually grep -q 'listening for gRPC proxy' "$T/m.log" && ! works || wrong "a certificate of another CA works"
issue_certificate proxy /CN=root
eventually grep -q 'must not have a common name' "$T/m.log" && ! works || wrong "a common name is taken"
issue_certificate proxy
eventually works || wrong "the renewed certificate is not used: $(last_words "$T/m.log")"
right

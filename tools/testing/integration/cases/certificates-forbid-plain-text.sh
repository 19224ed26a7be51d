#!/bin/bash
# With certificates, urdctl sends no plain text beyond loopback, whether an endpoint is given or comes from the member list.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
unset ETCDCTL_ENDPOINTS
ip address add 10.0.0.1/32 dev lo
refused() { ! urdctl "$@" >"$T/out" 2>&1 && grep -q 'would not be encrypted' "$T/out"; }
LOCAL=http://127.0.0.1:$C REMOTE=http://10.0.0.1:$C
issue_certificate client

serve --listen-client-urls "http://0.0.0.0:$C" --advertise-client-urls "$REMOTE"
urdctl --cacert "$T/ca.pem" --endpoints "$LOCAL" put a 1 >/dev/null || wrong "loopback is refused"
refused --cacert "$T/ca.pem" --endpoints "$REMOTE" put a 2 || wrong "a CA is ignored"
refused --cert "$T/client.pem" --key "$T/client.key" --endpoints "$REMOTE,https://10.0.0.1:$C" put a 2 || wrong "a mixed list passes"
refused --cacert "$T/ca.pem" --endpoints "$LOCAL" endpoint health --cluster || wrong "the member list is followed"
ETCDCTL_API=2 refused --ca-file "$T/ca.pem" --endpoints "$LOCAL" set a 2 || wrong "the member list of v2 is followed"
[ "$(urdctl --endpoints "$REMOTE" get a --print-value-only)" = 1 ] || wrong "a refused write has arrived"
right

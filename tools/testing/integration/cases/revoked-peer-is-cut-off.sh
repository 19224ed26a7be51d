#!/bin/bash
# A connected member gets no more data once the others revoke its certificate.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
: >"$T/index"
printf '%s\n' '[ca]' default_ca=own '[own]' "database=$T/index" default_md=sha256 default_crl_days=2 "certificate=$T/ca.pem" \
    "private_key=$T/ca.key" >"$T/ca.cnf"
publish() { openssl ca -config "$T/ca.cnf" -gencrl -out "$T/new" 2>/dev/null && mv "$T/new" "$T/crl"; }
has_no_leader() { metric 2 etcd_server_has_leader | grep -q ' 0$'; }
THREE=${THREE//http:/https:}
for n in 0 1 2; do issue_certificate m$n; done
publish
for n in 0 1 2; do
    url=https://127.0.0.1:$((P + 10 * n)) list=(--peer-crl-file "$T/crl")
    [ $n != 2 ] || list=()
    one_of_three $n --listen-peer-urls $url --initial-advertise-peer-urls $url --peer-cert-file "$T/m$n.pem" \
        --peer-key-file "$T/m$n.key" --peer-trusted-ca-file "$T/ca.pem" --peer-client-cert-auth "${list[@]}"
done
eventually are_ready 0 1 2 && eventually at 2 put key before >/dev/null || wrong "no cluster: $(last_words "$T/m0.log")"

openssl ca -config "$T/ca.cnf" -revoke "$T/m2.pem" 2>/dev/null && publish || wrong "cannot revoke"
eventually has_no_leader || wrong "the revoked member stays connected"
eventually at 0 put key after >/dev/null 2>&1 || wrong "the others take no write"
sleep 2
[ "$(at 2 get key --consistency s --print-value-only 2>/dev/null)" != after ] || wrong "the revoked member still gets data"
right

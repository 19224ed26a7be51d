#!/bin/bash
# The constraints of trusted certificates and of intermediate CAs hold on the client port and on the peer port. etcd must give the
# same verdicts. A certificate for root also opens the v2 API.
. "$(dirname "$0")/preamble.sh"
cd "$T" || exit 1
# issue NAME ISSUER [EXTENSION...]. Without extensions, the certificate has version 1. NAME.pem has the chain.
issue() {
    local name=$1 issuer=$2 options=(-CA "$2.crt" -CAkey "$2.key")
    [ "$name" != "$issuer" ] || options=(-signkey "$name.key")
    [ $# = 2 ] || { printf '%s\n' "${@:3}" >extensions; options+=(-extfile extensions); }
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$name.key" -subj "/CN=$name" 2>>openssl.log |
        openssl x509 -req -days 2 "${options[@]}" -out "$name.crt" 2>>openssl.log || wrong "openssl: $(tail -n 3 openssl.log)"
    if [ "$name" = "$issuer" ]; then
        cat "$name.crt" >>trusted.pem
        : >"$name.chain"
    else
        cat "$name.crt" "$issuer.chain" >"$name.chain"
    fi
    cat "$name.crt" "$issuer.chain" >"$name.pem"
}
CA=basicConstraints=critical,CA:TRUE LEAF=basicConstraints=critical,CA:FALSE HOST=subjectAltName=IP:127.0.0.1
issue ca ca $CA keyUsage=keyCertSign
issue leaf leaf $LEAF
issue server-leaf server-leaf $LEAF extendedKeyUsage=serverAuth
issue unconstrained unconstrained keyUsage=digitalSignature,keyCertSign
issue version-1 version-1
issue not-signing not-signing $CA keyUsage=digitalSignature
issue for-servers for-servers $CA extendedKeyUsage=serverAuth
issue for-any for-any $CA extendedKeyUsage=anyExtendedKeyUsage
issue critical critical $CA 1.2.3.4=critical,ASN1:NULL
issue for-loopback for-loopback $CA 'nameConstraints=permitted;IP:127.0.0.0/255.0.0.0'
issue for-others for-others $CA 'nameConstraints=permitted;IP:10.0.0.0/255.0.0.0'
issue length-0 length-0 $CA,pathlen:0
issue length-1 length-1 $CA,pathlen:1
issue below-0 length-0 $CA
issue below-1 length-1 $CA
issue far-below-1 below-1 $CA
issue not-signing-below ca $CA keyUsage=digitalSignature
issue server ca $HOST
issue root ca $LEAF
issue old-by-ca ca
issue old-by-servers for-servers
issue old-by-unconstrained unconstrained
accepted=(leaf ca root old-by-ca) refused=(server-leaf critical old-by-servers old-by-unconstrained)
for issuer in version-1 for-any for-loopback length-0 below-1; do
    issue "by-$issuer" $issuer $LEAF $HOST
    accepted+=("by-$issuer")
done
for issuer in leaf unconstrained not-signing for-servers critical for-others below-0 far-below-1 not-signing-below; do
    issue "by-$issuer" $issuer $LEAF $HOST
    refused+=("by-$issuer")
done

# as NAME PORT/PATH [ARGUMENT OF CURL...]
as() { curl -fsm 30 --http1.1 --cacert ca.crt --cert "$1.pem" --key "$1.key" "https://127.0.0.1:$2" "${@:3}" >/dev/null; }
for program in "${ETCD:-etcd}" "$URD"; do
    [ -z "$pid" ] || { kill -9 "$pid"; wait "$pid"; } 2>/dev/null
    run "$program" --name m --data-dir "data-${program##*/}" "${URLS[@]/http:/https:}" "${FIRST[@]/http:/https:}" \
        --cert-file server.crt --key-file server.key --client-cert-auth --trusted-ca-file trusted.pem \
        --peer-cert-file server.crt --peer-key-file server.key --peer-client-cert-auth --peer-trusted-ca-file trusted.pem
    until as root $C/health; do
        runs || wrong "$program does not start: $(last_words)"
        sleep 0.1
    done
    for name in "${accepted[@]}"; do as "$name" $C/version || wrong "$program refuses $name"; done
    for name in "${refused[@]}"; do ! as "$name" $C/version || wrong "$program accepts $name"; done
    as leaf $P/version || wrong "$program refuses a listed peer"
    ! as by-leaf $P/version || wrong "$program accepts a peer that a listed one has issued"
done

for command in "user add root --no-password" "user grant-role root root" "auth enable"; do
    # shellcheck disable=SC2086
    etcdctl --cacert ca.crt --cert root.crt --key root.key $command >/dev/null || wrong "$command fails"
done
as root $C/v2/keys/a -X PUT || wrong "v2 refuses the certificate of root"
! as leaf $C/v2/keys/a || wrong "v2 accepts the certificate of another user"
! as root $C/v2/keys/a -H 'Origin: https://example.com' || wrong "v2 accepts a certificate for the request of a web page"

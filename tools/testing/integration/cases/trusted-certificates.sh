#!/bin/bash
# A trusted certificate without CA:TRUE proves itself and issues no others, on the client port and on the peer port. etcd must give
# the same verdicts. A certificate for root also opens the v2 API. `certificate-shapes` has the other constraints.
. "$(dirname "$0")/preamble.sh"
cd "$T" || exit 1
# issue NAME ISSUER [EXTENSION...]. Without extensions, the certificate has version 1. NAME.pem has the chain.
issue() {
    local name=$1 issuer=$2 options=(-CA "$2.crt" -CAkey "$2.key")
    [ "$name" != "$issuer" ] || options=(-signkey "$name.key")
    [ $# = 2 ] || { printf '%s\n' "${@:3}" >extensions; options+=(-extfile extensions); }
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$name.key" -subj "/CN=$name" -out request 2>>openssl.log
    openssl x509 -req -in request -days 2 "${options[@]}" -out "$name.crt" 2>>openssl.log || wrong "openssl: $(tail -n 3 openssl.log)"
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
issue by-leaf leaf $LEAF $HOST
issue server ca $HOST
issue root ca $LEAF
accepted=(leaf ca root) refused=(by-leaf)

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

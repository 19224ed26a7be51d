#!/bin/bash
# A member starts with an expired certificate for peers, warns, and shows the date as a metric. Only the peers' handshakes fail,
# until the certificate is renewed.
. "$(dirname "$0")/preamble.sh"
cd "$T" || exit 1
# issue NAME DAYS
issue() {
    openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -subj "/CN=$1" -out "$1.csr" 2>/dev/null &&
        openssl x509 -req -in "$1.csr" -days "$2" -signkey "$1.key" -extfile <(echo subjectAltName=IP:127.0.0.1) -out "$1.crt" 2>/dev/null ||
        wrong "openssl makes no certificate"
}
is_shown() {
    local end
    end=$(date -d "$(openssl x509 -in peer.crt -noout -enddate | cut -d= -f2)" +%s)
    curl -sm 30 "http://127.0.0.1:$C/metrics" | grep -qxF "urd_certificate_expiry_timestamp_seconds{file=\"$T/peer.crt\",purpose=\"peer\"} $end"
}
peer() { curl -fsm 30 --cacert peer.crt "https://127.0.0.1:$P/version" >/dev/null; }
has_expired() { ! openssl x509 -in peer.crt -noout -checkend 0 >/dev/null; }

issue peer 0
eventually has_expired && sleep 1
serve --listen-peer-urls "https://127.0.0.1:$P" "${FIRST[@]/http:/https:}" --peer-cert-file "$T/peer.crt" --peer-key-file "$T/peer.key"
eventually grep -q '"level":"warn".*peer.crt: the certificate expired at 2' m.log || wrong "no warning: $(last_words)"
is_shown || wrong "the metric does not have the date"
! peer || wrong "curl accepts the expired certificate"
issue peer 2
eventually peer || wrong "the renewed certificate is not used: $(last_words)"
is_shown || wrong "the metric does not have the new date"

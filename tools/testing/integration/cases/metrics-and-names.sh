#!/bin/bash
# Metrics are compressed for a scraper that accepts gzip, and the tools escape control characters in a member's name.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
cd "$T" || exit 1
export ETCDCTL_COMMAND_TIMEOUT=30s ETCDCTL_DIAL_TIMEOUT=30s
NAME=$'odd\e[2J\xc2\x9bname' METRICS=$((C + 2)) PROXY=$((C + 4))

run "$URD" --name "$NAME" --data-dir data "${URLS[@]}" --listen-metrics-urls "http://127.0.0.1:$METRICS" \
    --initial-advertise-peer-urls "http://127.0.0.1:$P" --initial-cluster "$NAME=http://127.0.0.1:$P"
healthy || wrong "it does not start: $(last_words m.log)"

# Fetches a page into the files `headers` and `body`: scrape PORT/PATH ACCEPT_ENCODING CURL_ARGUMENT...
scrape() { curl -fsm 30 -D headers -o body -H "Accept-Encoding: $2" "${@:3}" "http://127.0.0.1:$1"; }
is_compressed() {
    { scrape "$@" && grep -qi '^content-encoding: gzip' headers && gzip -dc <body >text && grep -q '^# TYPE ' text &&
        [ $((5 * $(wc -c <body))) -lt "$(wc -c <text)" ]; } || wrong "not compressed: $*"
}
is_plain() {
    { scrape "$@" && ! grep -qi '^content-encoding' headers && grep -q '^# TYPE ' body; } || wrong "not plain text: $*"
}
for page in "$C/metrics" "$METRICS/metrics"; do
    for accepted in gzip 'deflate, gzip;q=0.5'; do is_compressed "$page" "$accepted"; done
    for accepted in '' identity br 'gzip;q=0' 'identity, gzip; q=0.0'; do is_plain "$page" "$accepted"; done
done
is_compressed "$C/metrics" gzip --http2-prior-knowledge

# The command must print the name, but neither of its control characters.
escapes() {
    "$@" >out 2>&1
    { grep -q 'odd.*2J.*name' out && ! LC_ALL=C grep -q -e $'\e' -e $'\xc2\x9b' out; } || wrong "$* prints: $(cat -v out | tr '\n' ' ')"
}
for format in simple table fields; do escapes urdctl member list -w $format; done
escapes env ETCDCTL_API=2 ETCDCTL_ENDPOINTS="http://127.0.0.1:$C" urdctl --timeout 30s --total-timeout 30s member list
escapes urdctl doctor
escapes urdctl takeover status
# Scripts get the real name.
urdctl member list -w json | python3 -c 'import json, sys; sys.exit(json.load(sys.stdin)["members"][0]["name"] != "odd\x1b[2J\x9bname")' ||
    wrong "the name in JSON is changed"
escapes urdctl member add new --learner --peer-urls "http://127.0.0.1:$((P + 10))"

# etcd's proxy compresses its own metrics.
run "$URD" grpc-proxy start --endpoints "127.0.0.1:$C" --listen-addr "127.0.0.1:$PROXY" --data-dir proxy
eventually scrape "$PROXY/metrics" '' || wrong "the proxy does not start: $(last_words m.log)"
is_plain "$PROXY/proxy/metrics" ''
is_compressed "$PROXY/proxy/metrics" gzip

#!/bin/bash
# Members form a cluster behind HAProxy in HTTP mode, with and without TLS. A proxy that drops the upgrade is named in the log.
. "$(dirname "$0")/preamble.sh"
PATH=$PATH:/usr/sbin
command -v haproxy >/dev/null || untried "haproxy is not installed"
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=proxy -keyout "$T/proxy.pem.key" -out "$T/proxy.pem" \
    2>/dev/null || wrong "no certificate"
cat >"$T/proxy.cfg" <<END
global
    nbthread 1
    maxconn 200
defaults
    mode http
    timeout check 5s
    timeout connect 5s
    timeout client 1m
    timeout server 1m
listen plain
    bind 127.0.0.1:$P
    option httpchk GET /members
    server m0 127.0.0.2:$P check inter 500
listen encrypted
    bind 127.0.0.1:$((P + 10)) ssl crt $T/proxy.pem alpn h2,http/1.1
    server m1 127.0.0.2:$((P + 10)) ssl verify none
listen without-upgrade
    bind 127.0.0.1:$((P + 20))
    http-request del-header Upgrade
    server m2 127.0.0.2:$((P + 20))
END
run haproxy -db -f "$T/proxy.cfg"

THREE=${THREE/m1=http/m1=https}
behind_proxy() {
    local port=$((P + 10 * $1))
    start_members "$1" --peer-auto-tls --listen-peer-urls "$2://127.0.0.2:$port" --initial-advertise-peer-urls "$2://127.0.0.1:$port"
}
behind_proxy 0 http
behind_proxy 1 https
behind_proxy 2 http
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
eventually logs 0 'a proxy has removed the upgrade' || wrong "the proxy is not named: $(last_words "$T/m0.log")"
# Nobody can dial m2, so it reaches m1 only through the proxy with TLS.
end_members TERM 0
eventually at 2 put key value || wrong "no put: $(last_words "$T/m2.log")"
right

#!/bin/bash
# 0.0.0.0 includes IPv6 where there is any, clients keep their IPv4 addresses, and connections have TCP keepalive.
. "$(dirname "$0")/preamble.sh"

ANY=(--listen-client-urls "http://0.0.0.0:$C")
answers() { curl -gsm 30 "http://$1:$C/version" | grep -q etcdserver; }
ip -6 address show dev lo | grep -q ::1 || untried "this kernel has no IPv6"

serve "${ANY[@]}" --audit-log "$T/audit"
answers '[::1]' || wrong "0.0.0.0 does not include ::1"
etcdctl put a 1 >/dev/null || wrong "a put by IPv4 fails"
eventually grep -qs '"127.0.0.1:' "$T/audit" || wrong "the client has another address: $(cat "$T/audit")"
exec 3<>"/dev/tcp/127.0.0.1/$C"
has_keepalive() { ss -tnoH state established "( sport = :$C )" | grep -q keepalive; }
eventually has_keepalive || wrong "a connection has no keepalive timer"
exec 3>&-
curl -si "http://127.0.0.1:$C/v2/keys/" | grep -q '^X-Etcd-Index: ' || wrong "headers are not spelled as Go spells them"
stop

serve --listen-client-urls "http://0.0.0.0:$C,http://[::1]:$C"
answers '[::1]' || wrong "an IPv6 address beside 0.0.0.0 is not served"
stop

# The setting belongs to the network of this case.
echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6 || untried "cannot turn IPv6 off"
serve "${ANY[@]}"
right

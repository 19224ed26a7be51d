#!/bin/bash
# The sample configuration file of etcd 3.2 has keys that were removed since. The server must ignore them if they are empty.
. "$(dirname "$0")/preamble.sh"
cat >"$T/etcd.yml" <<YAML
name: 'm'
data-dir: $T/data
listen-peer-urls: http://127.0.0.1:$P
listen-client-urls: http://127.0.0.1:$C
initial-advertise-peer-urls: http://127.0.0.1:$P
advertise-client-urls: http://127.0.0.1:$C
initial-cluster: m=http://127.0.0.1:$P
client-transport-security:
  ca-file:
  cert-file:
  client-cert-auth: false
peer-transport-security:
  ca-file:
  peer-client-cert-auth: false
YAML
run "$URD" --config-file "$T/etcd.yml"
healthy || wrong "it does not start: $(last_words)"

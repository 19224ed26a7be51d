#!/bin/bash
# Old unit files have flags of etcd 0.4, which etcd still accepts and ignores.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}" -snapshot=true -force -max-retry-attempts=10 -peer-heartbeat-interval=200

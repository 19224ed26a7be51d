#!/bin/bash
# The former source keeps the keys of expired leases, because their holders may have moved to the new cluster.
. "$(dirname "$0")/preamble.sh"
alone() { start_members "$1" --initial-cluster="m$1=http://127.0.0.1:$((P + 10 * $1))" "${@:2}"; }
has_key() { [ "$(at "$1" get lock --count-only -w fields | awk '/Count/ { print $NF }')" = "$2" ]; }
alone 0
alone 1 --migrate-from="http://127.0.0.1:$C"
eventually at 1 put key value 2>/dev/null || wrong "no copy"
lease=$(at 0 lease grant 10 | cut -d ' ' -f 2)
run "$(dirname "$URD")/urdctl" lease keep-alive "$lease"
at 0 put lock held --lease "$lease" && at 1 migrate finish || wrong "no switch"
kill "$pid"
eventually has_key 1 0 || wrong "the new cluster holds an expired lease"
has_key 0 1 || wrong "the source has changed after the switch"
at 0 alarm disarm
eventually has_key 0 0 || wrong "the lease does not expire after a rollback"
right

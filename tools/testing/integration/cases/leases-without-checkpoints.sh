#!/bin/bash
# With LeaseCheckpoint=false, a restart gives each lease its full TTL, as in etcd.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}" --feature-gates LeaseCheckpoint=false
lease=$(etcdctl lease grant 60 | awk '{ print $2 }')
sleep 9
stop
restarted=$SECONDS
serve
left=$(etcdctl lease timetolive "$lease" | sed 's/.*remaining(\(.*\)s)/\1/')
[ "$left" -ge $((58 - (SECONDS - restarted))) ] || wrong "$left s of 60 are left"
right

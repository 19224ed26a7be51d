#!/bin/bash
# One key's history fills the quota, and a client raises the CORRUPT alarm.
. "$(dirname "$0")/doctor-preamble.sh"
FLAGS=(--quota-backend-bytes=12000000 --auto-disarm=false)
up 012
is_cured
for _ in 1 2 3 4 5; do put_random /jobs/state 1000000; done
finds 1 'Nothing compacts'
follow_advice
is_cured

is_nearly_full() { put_random /jobs/state 1000000; metric 0 urd_server_quota_nearly_used | grep -q ' 1$'; }
eventually is_nearly_full || wrong "the quota does not fill up"
raises UrdQuotaNearlyUsed quota 'nearly used up'
for _ in $(seq 5); do put_random /jobs/state 1000000; done
finds 2 'quota was exceeded' NOSPACE
raises UrdAlarm quota
writes=$(metric 0 urd_server_writes_applied_total | cut -d ' ' -f 2)
ETCDCTL_USER= put_random /jobs/state 10
[ "$(metric 0 urd_server_writes_applied_total | cut -d ' ' -f 2)" = "$writes" ] || wrong "a refused write counts as a write"
follow_advice
grep -A 1 'MOST REWRITTEN' advised | grep -q /jobs/state || wrong "the key is not named: $(cat advised)"
is_cured

post() { curl -fsm 30 --cacert ca.crt "$(url 0)/v3/$1" -d "${@:2}"; }
token=$(post auth/authenticate '{"name":"root","password":"hunter2"}' | sed 's/.*"token":"\([^"]*\)".*/\1/')
post maintenance/alarm '{"action":"ACTIVATE","alarm":"CORRUPT","memberID":1}' -H "Authorization: $token" >/dev/null
finds 2 'CORRUPT.*not in the member list'
raises UrdAlarm corruption
logs 0 'alarm raised.*CORRUPT' || wrong "the alarm is not logged"
follow_advice
is_cured
right

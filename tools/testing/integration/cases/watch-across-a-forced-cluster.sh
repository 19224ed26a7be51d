#!/bin/bash
# A member that lags is the only survivor, and nobody restarts the clients. A watcher that has seen more than it has gets an error, and
# a stale compare fails. A watcher that has seen no more goes on.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
put() { eventually at "$1" put "$2" "$3" >/dev/null 2>&1 || wrong "no put at member $1"; }
watch() {
    ETCDCTL_ENDPOINTS=127.0.0.1:$C,127.0.0.1:$((C + 10)) etcdctl watch "$1" --rev 1 >"$T/$1" 2>&1 &
    pids+=($!)
    eventually grep -qs first "$T/$1" || wrong "no event of $1"
}
start_members 012
put 0 busy first && put 0 quiet first
# As with etcd, etcdctl gives up a watch that resumes during an election, so the member that stops must not lead.
eventually elect 1 || wrong "member 1 does not lead"
watch busy && watch quiet
end_members TERM 0
put 1 busy lost
eventually grep -q lost "$T/busy" || wrong "no event of the majority: $(xargs <"$T/busy")"
seen=$(at 1 get busy -w json | grep -oP '"mod_revision":\K\d+')
end_members KILL 1 2

start_members 0 --force-new-cluster
put 0 busy new && put 0 quiet new
printf 'mod("busy") = "%s"\n\n\n\n' "$seen" | at 0 txn | grep -q FAILURE || wrong "a stale compare succeeds"
eventually grep -q compacted "$T/busy" && ! grep -q new "$T/busy" || wrong "the watcher does not notice the loss: $(xargs <"$T/busy")"
eventually grep -q new "$T/quiet" || wrong "the watcher that has lost nothing does not go on: $(xargs <"$T/quiet")"
right

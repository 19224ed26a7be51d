#!/bin/bash
# The warning about a request that has timed out names its keys, but has no value or password.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
pair
eventually urdctl put ready yes >/dev/null 2>&1 || wrong "the cluster takes no write"
kill -STOP "$other"

ctl() { urdctl --dial-timeout 30s --command-timeout 30s "$@"; }
gateway() { curl -sm 30 "http://127.0.0.1:$C/v3/kv/$1" -d "{\"key\": \"$(printf %s "$2" | base64)\"}"; }
txn() { printf '%s\n\n%s\n\n\n' "$1" "$2" | ctl txn; }
large_put() { yes hunter2 | head -c 300000 | ctl put "$1"; }
# Sends a request that cannot succeed, in the background.
clients=()
send() {
    "$@" >/dev/null 2>&1 &
    clients+=($!)
}
names() { grep 'request stats' "$T/m.log" | grep -F "\"/etcdserverpb.$1\"" | grep -qF -- "$2"; }
# Waits for a warning about each METHOD=TEXT, and for the clients.
expect() {
    local it
    for it; do
        eventually names "${it%%=*}" "${it#*=}" || wrong "no warning has $it: $(grep -o '"request content":.*' "$T/m.log" | tr '\n' ' ')"
    done
    wait "${clients[@]}"
    clients=()
}

# The log takes ten such warnings per second, so each round has fewer. The first usually begins while there still is a leader.
send ctl put /put hunter2
send ctl del /deletion
send txn 'value("/compared") = "hunter2"' 'put /written hunter2'
send large_put /large
send gateway put /gateway-write
send ctl user add app:hunter2
expect KV/Put=/put KV/DeleteRange=/deletion KV/Txn=/compared KV/Txn=/written KV/Put=/large KV/Put=/gateway-write Auth/UserAdd=

send ctl put /leaderless hunter2
send gateway range /gateway-read
send txn '' 'get /read-only'
# This client gives up before the server does.
send urdctl --dial-timeout 30s --command-timeout 4s get /abandoned
expect KV/Put=/leaderless KV/Range=/gateway-read KV/Txn=/read-only KV/Range=/abandoned

! grep -q hunter2 "$T/m.log" || wrong "the log has a secret: $(grep -m 1 hunter2 "$T/m.log" | cut -c 1-300)"

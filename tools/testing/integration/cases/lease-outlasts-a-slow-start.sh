#!/bin/bash
# The time of a lease stands still while its holder cannot renew it, because the members are starting or their leader is paused.
# A lease that nobody renews still expires, also while a minority is starting.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/preamble.sh"
TTL=5
# A member with these flags takes part in raft, but stays in its startup, because its request to enable authentication is too large.
echo secret >"$T/password"
HELD=(--initial-root-password-file "$T/password" --bcrypt-cost 4 --max-request-bytes 10)

post() { curl -fsm 3 "http://127.0.0.1:$((C + 10 * $1))/v3/$2" -d "$3"; }
# Grants lease N at member 0, and attaches the key with that number. A grant that has timed out may have succeeded.
grant() {
    post 0 lease/grant "{\"ID\":$1,\"TTL\":$TTL}"
    at 0 put "$1" held --lease "$1"
} >/dev/null 2>&1
# Renews lease 1 at member N for as long as the case runs.
renew() {
    while sleep 0.5; do post "$1" lease/keepalive '{"ID":1}' >/dev/null; done
}
count_is() { at 0 get "$1" --count-only --write-out fields 2>/dev/null | grep -qx "\"Count\" : $2"; }
outlast_lease() { sleep $((TTL + 2)); }

start_members 012
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
run renew 0
eventually grant 1 || wrong "no lease"
end_members KILL 0 1 2
start_members 01 "${HELD[@]}"
eventually is_in_state preparing 0 1 || wrong "the members are not held: $(last_words "$T/m0.log")"
outlast_lease
is_in_state preparing 0 1 || wrong "the members have not stayed in their startup"
end_members KILL 0 1
start_members 01
start_members 2 "${HELD[@]}"
eventually count_is 1 1 || wrong "a lease has expired while no member accepted its renewal"

eventually is_in_state preparing 2 || wrong "the third member is not held: $(last_words "$T/m2.log")"
eventually grant 2 || wrong "no lease beside a starting member"
eventually count_is 2 0 || wrong "one starting member of three keeps a lease from expiring"
end_members KILL 0 1 2

# A sole member keeps leading after a pause, so no election gives its leases their time back.
rm -r "$T/m0"
THREE=${THREE%%,*} start_members 0
for n in 1 2; do eventually grant $n || wrong "no lease at a sole member: $(last_words "$T/m0.log")"; done
kill -STOP "${pid_of[0]}"
outlast_lease
kill -CONT "${pid_of[0]}"
eventually count_is 2 0 || wrong "a lease that nobody renews does not expire after a pause"
eventually count_is 1 1 || wrong "a lease has expired while its only member was paused"
right

#!/bin/bash
# While only v3's authentication is enabled, every path of the v2 API needs a user of v3 with the role root. The audit log names
# a user only if the request has proven it.
. "$(dirname "$0")/preamble.sh"
FLAGS=("${FIRST[@]}" --bcrypt-cost 4 --enable-console --audit-log "$T/audit")
serve "${FLAGS[@]}"
url=http://127.0.0.1:$C
ctl() { etcdctl --user root:secret --command-timeout 30s --dial-timeout 30s "$@" >"$T/ctl" 2>&1 || wrong "$*: $(cat "$T/ctl")"; }
# expect STATUS METHOD PATH [ARGUMENT OF CURL...]
expect() {
    local got
    got=$(curl -sm 30 -o "$T/body" -w '%{http_code}' -X "$2" "$url$3" "${@:4}")
    [ "$got" = "$1" ] || wrong "${*:2}: $got instead of $1: $(cat "$T/body")"
}
# Starts a stream of events, and sets $waiter once the member has answered.
wait_as() {
    rm -f "$T/head"
    curl -sNm 30 -D "$T/head" "$url/v2/keys/?wait=true&recursive=true&stream=true" "$@" >"$T/events" &
    waiter=$!
    until grep -qs ' 200 ' "$T/head"; do
        kill -0 $waiter 2>/dev/null || wrong "the wait is refused: $(cat "$T/events")"
        sleep 0.02
    done
}
ends() { wait $waiter && [ ! -s "$T/events" ] || wrong "a wait goes on after $1"; }

for user in root admin reader; do ctl user add $user:secret; done
ctl user grant-role root root
ctl user grant-role admin root
ctl user add certified --no-password
ctl user grant-role certified root
expect 201 PUT /v2/keys/before -u root:wrong
wait_as
ctl auth enable
ends "authentication was enabled"

for request in {GET,PUT,POST,DELETE}" /v2/keys/a" "GET /v2/keys/?quorum=true" "GET /v2/keys/a?wait=true" "GET /v2/%6beys/before" \
    {GET,POST}" /v2/members" {PUT,DELETE}" /v2/members/1" "GET /v2/machines" "GET /v2/stats/"{self,store,leader} \
    {GET,PUT}" /v2/auth/"{enable,users/root,roles/guest}; do
    expect 401 "${request% *}" "${request#* }"
done
for user in root:wrong root: nobody:secret certified: reader:secret; do expect 401 PUT "/v2/keys/by-${user%:*}" -u $user; done
expect 401 GET /v2/keys/ -H 'Authorization: abcdefghabcdefgh.1'
expect 201 PUT /v2/keys/password -u admin:secret
token=$(curl -s "$url/v3/auth/authenticate" -d '{"name":"admin","password":"secret"}' | sed 's/.*"token":"\([^"]*\)".*/\1/')
expect 201 PUT /v2/keys/token -H "Authorization: Bearer $token"
expect 200 POST /v3/lock/lock -H "Authorization: $token" -d '{"name":"bG9jaw=="}'
expect 200 POST /v3/election/campaign -H "Authorization: $token" -d '{"name":"dm90ZQ=="}'
expect 200 GET /v2/members -u root:secret
member=$(grep -o '"id":"[0-9a-f]*' "$T/body" | cut -d '"' -f 4)
expect 204 PUT "/v2/members/$member" -u root:secret -H 'Content-Type: application/json' -d "{\"peerURLs\":[\"http://127.0.0.1:$P\"]}"
/usr/bin/python3 "$(dirname "$0")/../suite/clients/elect_with_patroni.py" etcd $C root secret || wrong "Patroni fails as root"

wait_as -u admin:secret
ctl user passwd admin --interactive=false <<<other
ends "its user got another password"
expect 401 GET /v2/keys/ -u admin:secret
wait_as -u admin:other
ctl user revoke-role admin root
ends "its user lost the role"
expect 401 GET /v2/keys/ -u admin:other

# v2's own users take over, and guests gain nothing by that.
expect 201 PUT /v2/auth/users/root -u root:secret -d '{"user":"root","password":"second"}'
expect 200 PUT /v2/auth/enable -u root:secret
expect 401 PUT /v2/keys/a
expect 201 PUT /v2/keys/second -u root:second
expect 200 DELETE /v2/auth/enable -u root:second
expect 401 GET /v2/keys/ -u root:second
expect 200 GET /console/status
grep -q '"v2_open":false' "$T/body" && ! grep -q 'lets anybody' "$T/m.log" || wrong "a guarded API is reported as open"
stop

[ "$(stat -c %a "$T/audit")" = 600 ] || wrong "the audit log has mode $(stat -c %a "$T/audit")"
for pair in keys/before: keys/by-root: keys/by-nobody: keys/by-reader:reader keys/password:admin keys/token:admin keys/second:root \
    Lock/Lock:admin Election/Campaign:admin; do
    lines=$(grep "${pair%:*}\"" "$T/audit") || wrong "the audit log has no line for ${pair%:*}"
    [ "$(grep -o '"user":"[a-z]*' <<<"$lines" | cut -d '"' -f 4)" = "${pair#*:}" ] || wrong "expected $pair: $lines"
done

ETCD_ENABLE_V2=true serve "${FLAGS[@]}"
expect 201 PUT /v2/keys/open
expect 200 GET /console/status
grep -q '"v2_open":true' "$T/body" || wrong "the console has no warning"
stop
grep -q 'lets anybody use the v2 API' "$T/m.log" || wrong "the log has no warning"

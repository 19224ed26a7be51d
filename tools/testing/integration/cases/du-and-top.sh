#!/bin/bash
# `du` and `top` name a key and its writer, escape what they print, and respect permissions.
. "$(dirname "$0")/doctor-preamble.sh"
up 012
is_cured
{ urdctl user add app:secret && urdctl role add app && urdctl role grant-permission app --prefix readwrite /app/ &&
    urdctl user grant-role app app && urdctl put $'/odd\e[2J/key' value; } >/dev/null || wrong "no user"
as_app() { ETCDCTL_USER=app:secret "$@"; }
has() { python3 -c "import json, sys; it = json.load(sys.stdin); sys.exit(None if $1 else it)" || wrong "not true: $1"; }

for _ in 1 2 3; do as_app put_random /app/big/state 100000; done
urdctl du >out && grep -qF '"/odd\x1b[2J/"' out && ! grep -q $'\e' out || wrong "du does not escape: $(cat -v out)"
urdctl snapshot save backup.db >/dev/null 2>&1
for command in "as_app urdctl du" "urdutl du backup.db"; do
    has '[(p["name"], p["keys"], p["history_bytes"] // 1000) for p in it["prefixes"]] == [("/app/big/", 1, 200)]' < <($command /app/ -w json)
done
for command in du "du /ap" top; do
    as_app urdctl $command 2>&1 | grep -q 'permission denied' || wrong "app may run $command"
    ETCDCTL_USER= urdctl $command 2>&1 | grep -q 'user name is empty' || wrong "a guest may run $command"
done
urdctl compaction --physical "$(urdctl get key -w fields | awk '/"Revision"/ { print $3 }')" >/dev/null
has 'it["total"]["history_bytes"] == 0' < <(urdctl du -w json)

# The load is at other members than the one that is asked.
ETCDCTL_ENDPOINTS=$(url 1) as_app run urdctl watch --prefix /app/watched/
load() { while sleep 0.2; do put_random /app/big/state 100000; urdctl get /forbidden/key; done; }
ETCDCTL_ENDPOINTS=$(url 2) as_app run load
urdctl top -w json >out
has '[it["prefixes"][0][field] for field in ("name", "largest_sender")] == ["/app/big/", "app@127.0.0.1"]' <out
has '[p["name"] for p in it["prefixes"] if p["errors_per_second"] == p["requests_per_second"] > 0] == ["/forbidden/"]' <out
has '[p["name"] for p in it["prefixes"] + it["users"] if p["watchers"] == 1] == ["/app/watched/", "app"]' <out
timeout 60 urdctl top | grep -F '/app/big/ (app@127.0.0.1)' || wrong "top does not print once in a pipe"
urdctl top --limit=1 | grep ' more; raise --limit' || wrong "top hides rows silently"
urdctl user add renewer:secret >/dev/null
ETCDCTL_USER=renewer:secret run urdctl lease keep-alive "$(urdctl lease grant 15 | awk '{ print $2 }')"
shows_renewals() { urdctl top | grep ' renewer$'; }
eventually shows_renewals || wrong "top omits lease renewals"

# Anybody may run `top` if only v2 has authentication.
v2() { curl -fsm 30 --cacert ca.crt -u root:hunter2 -X PUT "$(url 0)/v2/$1" "${@:2}"; }
for n in 0 1 2; do restart $n --initial-root-password-file=; done
eventually are_ready 0 1 2 && eventually urdctl auth disable >/dev/null && v2 auth/users/root -d '{"user":"root","password":"hunter2"}' && v2 auth/enable || wrong "no v2 login"
v2_load() { while sleep 0.2; do v2 keys/secret/key -d value=1; done; }
run v2_load
shows_v2() { ETCDCTL_USER= urdctl top --limit=64 >out && grep -qF ' /v2/ ' out; }
eventually shows_v2 && ! grep -q secret out || wrong "top shows a guest: $(cat out)"
right

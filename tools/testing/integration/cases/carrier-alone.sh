#!/bin/bash
# A single member that carries etcd: it begins as etcd, passes on signals, exit codes and readiness, and needs a login under
# authentication. --takeover-after switches it once. Its etcd dies with it.
. "$(dirname "$0")/preamble.sh"
ETCD=$(command -v "${ETCD:-etcd}") URDCTL=${URD%/*}/urdctl
carry() { member --carried-etcd "$ETCD" "${FIRST[@]}" --bcrypt-cost 4 "$@"; }
root() { "$URDCTL" --user root:sesame "$@"; }
runs_as() { root takeover status >"$T/status" 2>&1 && grep -q "^m: runs $1 " "$T/status"; }
is_urd() { curl -sm 2 "http://127.0.0.1:$C/version" | grep -q urd; }

python3 -c 'import socket, sys
listener = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
listener.bind(sys.argv[1])
while True: print(listener.recv(999).decode(), flush=True)' "$T/notify" >"$T/notified" &
pids+=($!)
eventually test -S "$T/notify"
NOTIFY_SOCKET=$T/notify carry
eventually grep -q READY=1 "$T/notified" && healthy && ! is_urd || wrong "a new member is no etcd that is ready: $(last_words)"
{ "$URDCTL" put key value && "$URDCTL" user add root:sesame && "$URDCTL" user grant-role root root && "$URDCTL" auth enable; } >/dev/null 2>&1 ||
    wrong "no authentication"
kill "$pid"
wait "$pid" || wrong "SIGTERM ends it with $?"
[ -z "$(ls -A "$T/data/member" | grep takeover)" ] || wrong "a stop leaves the conversion's files"

carry
eventually grep -q 'set --takeover-user' "$T/m.log" || wrong "the log does not ask for a login: $(last_words)"
! "$URDCTL" put "urd-takeover/x/order" urd >/dev/null 2>&1 || wrong "a guest may write an order"
child=$(pgrep -P "$pid")
{ kill -9 "$pid" && wait "$pid"; } 2>/dev/null
is_gone() { ! grep -qs '^State:.[^Z]' "/proc/$child/status"; }
eventually is_gone || wrong "etcd survives its carrier"

ETCD_TAKEOVER_PASSWORD=sesame NOTIFY_SOCKET=$T/notify carry --takeover-user root --takeover-after 1s
eventually runs_as Urd || wrong "it does not switch by itself: $(cat "$T/status")"
! grep -q sesame "$T/m.log" || wrong "the log has the password"
[ "$(root get key --print-value-only)" = value ] && ! "$URDCTL" get key >/dev/null 2>&1 || wrong "the key or its protection is lost"
: >"$T/notified"
root takeover revert >"$T/out" 2>&1 || wrong "revert: $(cat "$T/out")"
! grep -q STOPPING "$T/notified" || wrong "the service manager sees a stop"
sleep 4
runs_as etcd || wrong "it has switched by itself again: $(cat "$T/status")"

# An offline revert spends the order, too.
root takeover >"$T/out" 2>&1 || wrong "takeover: $(cat "$T/out")"
stop
mv "$T/data/member/snap" "$T/snap"
carry
! healthy && ls "$T/data/member/wal/"*.segment >/dev/null || wrong "a new etcd replaces the log of Urd"
mv "$T/snap" "$T/data/member/snap"
"${URD%/*}/urdutl" revert --data-dir "$T/data" >/dev/null || wrong "no offline revert"
ETCD_TAKEOVER_PASSWORD=sesame carry --takeover-user root
eventually runs_as etcd && sleep 3 && ! is_urd || wrong "an old order undoes an offline revert"
right

#!/bin/bash
# Neither keys, a restored snapshot nor an application's user switch a carrier. It is not ready while a switch would stop writes.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
carry() { member --carried-etcd "$(command -v "${ETCD:-etcd}")" "${FIRST[@]}" --bcrypt-cost 4 --quota-backend-bytes 8000000 "$@"; }
must() { "$@" >"$T/out" 2>&1 || wrong "$*: $(cat "$T/out")"; }
runs_as() { urdctl takeover status >"$T/status" 2>&1 && grep -q "^m: runs $1 " "$T/status"; }
stays() { eventually runs_as "$1" && sleep 4 && runs_as "$1" || wrong "$2: $(cat "$T/status")"; }
fails() { ! urdctl takeover status >"$T/status" 2>&1 && grep -q "FAILED: $1" "$T/status"; }
revision() { urdctl get key -w json | grep -oP '"revision":\K\d+'; }
fill() { for n in {1..100}; do yes "$(seq 1000)" | head -c 100000 | urdctl put "large/$n" || break; done; } >/dev/null 2>&1

carry --takeover-after 1s
eventually runs_as Urd || wrong "no takeover: $(cat "$T/status")"
must urdctl snapshot save "$T/snapshot"
must urdctl takeover revert
reverted=$(revision)
stop
rm -rf "$T"/data/member/{etcd,urd.reverted}
carry --takeover-after 1s
healthy && must urdctl del '' --from-key
stays etcd "deleted keys undo a revert"
must urdctl takeover
urdctl revert --prefix '' --to-revision "$reverted" --yes >/dev/null 2>&1
[ "$(urdctl get --prefix urd-takeover/ --print-value-only | grep -cx etcd)" = 1 ] || wrong "the keys are not rolled back"
stays Urd "old keys repeat a revert"

wait_for_newest_version
fill
! urdctl takeover revert >/dev/null 2>&1 && eventually fails 'space.*quota' || wrong "etcd would exceed its quota: $(cat "$T/status")"
stop

rm -r "$T/data"
must etcdctl snapshot restore "$T/snapshot" --name m --data-dir "$T/data" "${FIRST[@]}"
ETCD_TAKEOVER_PASSWORD=sesame carry --takeover-user app
stays etcd "a restored order is obeyed"
for command in 'user add root:sesame' 'user grant-role root root' 'user add app:sesame' 'role add app' 'user grant-role app app' \
    'role grant-permission app readwrite a --from-key' 'auth enable'; do
    must urdctl $command
done
export ETCDCTL_USER=app:sesame
eventually runs_as etcd && urdctl takeover 2>&1 | grep -q 'role root' || wrong "a user without the role root is not refused"
export ETCDCTL_USER=root:sesame
must urdctl takeover
must urdctl takeover revert
eventually eval 'fill; fails "alarm: NOSPACE"' || wrong "the status ignores an alarm: $(cat "$T/status")"
right

#!/bin/bash
# Members with --initial-root-password-file never serve a guest, and never reset a password that root has changed.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
echo sesame >"$T/password"
FLAG=(--bcrypt-cost 4 --enable-console --initial-root-password-file "$T/password")
url=http://127.0.0.1:$C
ctl() { urdctl --command-timeout 30s "$@" >"$T/out" 2>&1; }
fails_with() { ! ctl "${@:2}" && grep -q -e "$1" "$T/out" || wrong "${*:2}: not '$1', but: $(cat "$T/out")"; }
status_of() { curl -sm 30 -o /dev/null -w '%{http_code}' "$url$1" "${@:2}"; }
is_closed() {
    fails_with "$1" get a --consistency s
    for door in '/v3/kv/range -d {"key":"YQ=="}' /v2/keys/ /console/leases '/config/local/log -X PUT -d {"Level":"INFO"}'; do
        [[ $(status_of $door) =~ ^(400|401|403|503)$ ]] || wrong "$door is open to a guest: $(status_of $door)"
    done
}

# A file without a password stops a start that needs it.
: >"$T/empty"
for file in 'missing:No such file' 'empty:it is empty'; do
    member "${FIRST[@]}" --initial-root-password-file "$T/${file%%:*}"
    wait "$pid" && wrong "it starts with the file ${file%%:*}"
    tail -n 1 "$T/m.log" | grep -q "initial-root-password-file.*${file#*:}" || wrong "the error is: $(last_words)"
done

# A slow hash leaves time for guests, and for a kill before the entry. The first response to a guest is a refusal.
member "${FIRST[@]}" "${FLAG[@]}" --bcrypt-cost 20 --listen-metrics-urls http://127.0.0.1:2381
has_leader() { curl -sm 5 http://127.0.0.1:2381/metrics | grep '^etcd_server_has_leader 1' >/dev/null; }
eventually has_leader && eventually grep -q '"published"' "$T/m.log" || wrong "there is no leader: $(last_words)"
curl -fsm 5 http://127.0.0.1:2381/readyz && wrong "it is ready without authentication"
[ "$(status_of /version -m 1)" = 000 ] || wrong "it accepts clients without authentication"
kill -9 "$pid"
wait "$pid" 2>/dev/null
serve "${FIRST[@]}" "${FLAG[@]}"
is_closed 'user name is empty'
ctl --user root:sesame put a 1 || wrong "root cannot write: $(cat "$T/out")"
fails_with 'user name is empty' auth disable
fails_with 'restart all members without' --user root:sesame auth disable
fails_with 'authentication failed' --user root:other auth enable --create-root
fails_with 'needs --user=root' --user alice:other auth enable --create-root

# A changed password outlasts a restart and a restore. The file is not needed then.
ctl --user root:sesame user passwd root --interactive=false <<<changed || wrong "passwd: $(cat "$T/out")"
ctl --user root:changed snapshot save "$T/closed.db" || wrong "no snapshot: $(cat "$T/out")"
stop
serve "${FIRST[@]}" --initial-root-password-file "$T/missing"
stop
restore() { rm -r "$T/data" && urdutl snapshot restore "$T/$1" --name m --data-dir "$T/data" "${FIRST[@]}" >/dev/null || wrong "no restore"; }
restore closed.db
serve "${FIRST[@]}" "${FLAG[@]}"
fails_with 'authentication failed' --user root:sesame get a
ctl --user root:changed get a || wrong "the password is lost: $(cat "$T/out")"
stop

# Without the flag, root can open the cluster. A guest's root does not outlast --create-root, nor a restore with the flag.
serve "${FIRST[@]}" --bcrypt-cost 4
open_up() {
    ctl --user root:changed auth disable && ctl user delete root && ctl user add root --no-password || wrong "not open: $(cat "$T/out")"
}
open_up
ctl --user root:changed auth enable --create-root || wrong "--create-root: $(cat "$T/out")"
open_up
ctl snapshot save "$T/open.db" || wrong "no snapshot: $(cat "$T/out")"
stop
restore open.db
serve "${FIRST[@]}" "${FLAG[@]}"
is_closed 'user name is empty'
ctl --user root:sesame get a --print-value-only && [ "$(cat "$T/out")" = 1 ] || wrong "after the restore: $(cat "$T/out")"
stop
rm -r "$T/data"

# A standby of an open source stays closed until the source has authentication.
one_of_three 1 --initial-cluster "m1=http://127.0.0.1:$((P + 10))" --bcrypt-cost 4
source=127.0.0.1:$((C + 10))
ETCDCTL_ENDPOINTS=$source eventually ctl put a 1 || wrong "there is no source"
echo other >"$T/other"
member "${FIRST[@]}" "${FLAG[@]}" --migrate-from "http://$source" --migrate-from-user root --migrate-from-password-file "$T/other"
follows() { ctl migrate status && grep -q Following "$T/out"; }
eventually follows || wrong "it does not follow: $(cat "$T/out")"
is_closed 'enable it at the source'
[ "$(status_of /readyz) $(status_of /livez)" = '503 200' ] || wrong "a closed standby is ready, or not alive"
ETCDCTL_ENDPOINTS=$source ctl --user root:other auth enable --create-root || wrong "the source: $(cat "$T/out")"
healthy && eventually ctl --user root:other get a || wrong "the standby stays closed: $(cat "$T/out")"
right

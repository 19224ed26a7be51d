#!/bin/bash
# A follower has a file system each for its data, its log, its text log, its audit log, its archive and its certificates. Each is
# frozen in turn. The follower still serves every kind of request, probes and metrics.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
[ -w /dev/loop-control ] || untried "it needs loop devices"
DISKS=(m0 wal text audit archive certificates)
trap 'for disk in "${DISKS[@]}"; do fsfreeze -u "$T/$disk" 2>/dev/null; umount --lazy "$T/$disk"; done; cleanup' EXIT
for disk in "${DISKS[@]}"; do
    truncate -s 300M "$T/$disk.img" && mkfs.ext4 -q "$T/$disk.img" && mkdir "$T/$disk" && mount -o loop "$T/$disk.img" "$T/$disk" ||
        wrong "no disk"
done
CERTIFICATE=$T/certificates/server.pem KEY=$T/certificates/key.pem
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=m0 -addext subjectAltName=IP:127.0.0.1 \
    -keyout "$KEY" -out "$CERTIFICATE" 2>/dev/null || wrong "no certificate"

# Elections would make the follower write a new term.
PATIENT=--election-timeout=5000
start_members 12 --enable-v2
start_members 0 --enable-v2 --wal-dir "$T/wal/wal" --log-outputs "stderr,$T/text/log" --log-level debug \
    --audit-log "$T/audit/log" --archive-dir "$T/archive/archive" --snapshot-count 5 \
    --listen-client-urls "http://127.0.0.1:$C,https://127.0.0.1:$((C + 5))" --cert-file "$CERTIFICATE" --key-file "$KEY"
eventually are_ready 0 1 2 && eventually elect 1 || wrong "no cluster: $(last_words "$T/m0.log")"

must() { "$@" >"$T/out" 2>&1 || wrong "with $disk frozen, this fails: $*: $(last_words "$T/out")"; }
ask() { must at 0 --command-timeout 10s "$@"; }
get() { must curl -fsSm 10 "$@"; }
revision() { at 0 endpoint status -w json | grep -o '"revision":[0-9]*' | cut -d: -f2; }
# Whether a watcher gets an event of this revision.
watches() {
    grep -qm 1 '"events"' <(curl -sNm 10 -d "{\"create_request\":{\"key\":\"a2V5\",\"start_revision\":$1}}" "http://127.0.0.1:$C/v3/watch")
}
for disk in "${DISKS[@]}"; do
    eventually at 0 put key 0 >/dev/null || wrong "no put"
    fsfreeze -f "$T/$disk" || wrong "$disk is not frozen"
    ask put key small
    ask put key "$(seq 3000)"
    ask get key
    ask get --prefix "" --consistency s
    ask txn <<<$'mod("key") > "0"\n\nput key new\nget key\n\n\n'
    must watches "$(revision)"
    ask lease grant 60
    lease=$(awk '{ print $2 }' "$T/out")
    ask put leased value --lease "$lease"
    ask lease keep-alive --once "$lease"
    ask lease timetolive --keys "$lease"
    ask lease revoke "$lease"
    ask lock name true
    ask del key
    ask compact "$(revision)"
    ask role add "$disk"
    ask member list
    ask alarm list
    ask endpoint hashkv
    ask snapshot save "$T/$disk.db"
    get -d '{"key":"a2V5"}' "http://127.0.0.1:$C/v3/kv/put"
    get -X PUT -d value=1 "http://127.0.0.1:$C/v2/keys/key"
    get "http://127.0.0.1:$C/v2/keys/key"
    get --cacert "$CERTIFICATE" "https://127.0.0.1:$((C + 5))/health"
    for path in livez readyz metrics; do get "http://127.0.0.1:$((C + 2))/$path"; done
    fsfreeze -u "$T/$disk"
done
right

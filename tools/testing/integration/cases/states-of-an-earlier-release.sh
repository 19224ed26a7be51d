#!/bin/bash
# Members that release 0.4.0 has left in special states start with this release. They keep their state, and have the revision and the
# hashes that 0.4.0 reported.
. "$(dirname "$0")/preamble.sh"
tar --zstd -xSf "$(dirname "$0")/../suite/data/01b3d601.tar.zst" -C "$T" three-{0,1,2} restored superseded standby switched ||
    wrong "cannot unpack the members"
# The members have recorded these ports.
C=45100 P=45101
names=(old m1 m2)
OLD=(--initial-advertise-peer-urls "http://127.0.0.1:$P" --initial-cluster "old=http://127.0.0.1:$P")
echo secret >"$T/password"
SOURCE=(--migrate-from http://127.0.0.1:45130 --migrate-from-user root --migrate-from-password-file "$T/password")
# Starts member $1 on the directory $2, with the further arguments.
start_stored() {
    local url=http://127.0.0.1:$((C + 10 * $1))
    run "$URD" --name "${names[$1]}" --data-dir "$T/$2" --enable-v2=true --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls "http://127.0.0.1:$((P + 10 * $1))" --listen-metrics-urls "http://127.0.0.1:$((C + 10 * $1 + 2))" "${@:3}"
}
root() { at 0 --user root:secret --command-timeout 20s "$@"; }
# Whether the command in the further arguments prints the pattern $1.
prints() { "${@:2}" >"$T/out" 2>&1 && grep -q "$1" "$T/out"; }
expect() { eventually prints "$@" || wrong "$state: '${*:2}' does not print '$1': $(last_words "$T/out") $(last_words)"; }
keys() {
    root get '' --prefix -w json | python3 -c 'import hashlib, json, sys; it = json.load(sys.stdin)
print(it["header"]["revision"], it["count"], hashlib.sha256(json.dumps(it["kvs"], sort_keys=True).encode()).hexdigest()[:16])'
}
v2_keys() { curl -sm 20 -u root:secret "http://127.0.0.1:$C/v2/keys/?recursive=true&sorted=true" | sha256sum; }
# Checks the hash $1 of v2's keys, and that a put survives a restart on the directory $2.
has_v2_keys_and_writes() {
    expect "^$1" v2_keys
    expect OK root put /small/7 again
    stop
    start_stored 0 "$2" "${OLD[@]}"
    expect '^again$' root get /small/7
    stop
}
has_hash_and_leases() {
    expect "\"revision\":$1\\b.*\"hash\":$2\\b" root endpoint hashkv -w json
    expect 'found 5 leases' root lease list
}

state="three killed members, of which the first lags"
for n in 2 1; do start_stored $n three-$n; done
start_stored 0 three-0 "${OLD[@]}"
has_hash_and_leases 1318 464845567
has_v2_keys_and_writes e80410abdebcdab5 three-0
for pid in "${pids[@]:0:2}"; do stop; done

state="a member that --restore-from has made, with a raised revision"
start_stored 0 restored "${OLD[@]}"
expect '^3175471593653 3286 fe164b547245bfcd$' keys
root get /small/7 --rev 3000 2>&1 | grep -q compacted || wrong "$state: an earlier revision can be read"
has_v2_keys_and_writes 06adfa67d45e1de4 restored

state="a superseded member"
start_stored 0 superseded "${OLD[@]}"
expect '"superseded".* 1$' metric 0 urd_serving_state
stop
start_stored 0 superseded "${OLD[@]}" --reinstate --force-new-cluster
has_hash_and_leases 425 3269419207
has_v2_keys_and_writes 35683f94ff5617cd superseded

state="a standby whose source was replaced"
"$(dirname "$URD")/urdutl" snapshot restore "$T"/standby/member/snap/urd/former-copy-*.db --data-dir "$T/former-copy" --name old \
    "${OLD[@]}" >"$T/out" 2>&1 || wrong "$state: its former copy is not restored: $(last_words "$T/out")"
start_stored 0 standby "${OLD[@]}" "${SOURCE[@]}"
expect '"serving".* 1$' metric 0 urd_serving_state
root put /small/7 refused 2>&1 | grep -q 'no complete copy' || wrong "$state: a put is not refused"
root migrate finish --source-lost >"$T/out" 2>&1 || wrong "$state: it is not promoted: $(last_words "$T/out")"
expect '^1000000725 644 abf648a270c96c10$' keys
stop
start_stored 0 former-copy "${OLD[@]}"
expect '^205 198 43c500d9487a5157$' keys
has_v2_keys_and_writes 35683f94ff5617cd former-copy

state="a finished migration that holds etcd's leases"
start_stored 0 switched "${OLD[@]}" "${SOURCE[@]}"
expect ' 5$' metric 0 urd_migration_held_leases
stop
start_stored 0 switched "${OLD[@]}"
has_hash_and_leases 545 1350804436
has_v2_keys_and_writes 35683f94ff5617cd switched
right

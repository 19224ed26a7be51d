#!/bin/bash
# Three members of an earlier release were killed while the first one lagged. They start with this release, the first one catches up,
# and all have the revision and the hashes that the earlier release reported.
. "$(dirname "$0")/preamble.sh"
# The members have recorded these ports.
C=45100 P=45101
names=(old m1 m2)
start_stored() {
    local url=http://127.0.0.1:$((C + 10 * $1))
    run "$URD" --name "${names[$1]}" --data-dir "$T/three-$1" --enable-v2=true --listen-client-urls "$url" \
        --advertise-client-urls "$url" --listen-peer-urls "http://127.0.0.1:$((P + 10 * $1))"
}
# Whether the command in the further arguments prints the pattern $2 at member $1.
prints() { at "$1" --user root:secret --command-timeout 20s "${@:3}" >"$T/out" 2>&1 && grep -q "$2" "$T/out"; }
has_v2_keys() {
    curl -sm 20 -u root:secret "http://127.0.0.1:$((C + 10 * $1))/v2/keys/?recursive=true&sorted=true" |
        sed 's/"ttl":[0-9]*//g' | sha256sum | grep -q "^$2"
}

# The arguments are the name of the files, and its revision, HashKV, hash of the v2 keys and number of leases.
check() {
    local n started=()
    rm -rf "${T:?}"/three-?
    tar --zstd -xSf "$(dirname "$0")/../suite/data/$1.tar.zst" -C "$T" three-{0,1,2} || wrong "$1: cannot unpack the members"
    for n in 2 1 0; do
        start_stored $n
        started[n]=$pid
    done
    healthy || wrong "$1: the lagging member does not start: $(last_words)"
    for n in 0 1 2; do
        eventually prints $n "\"revision\":$2\b.*\"hash\":$3\b" endpoint hashkv -w json || wrong "$1: member $n: $(last_words "$T/out")"
        eventually has_v2_keys $n "$4" || wrong "$1: member $n has other v2 keys"
    done
    eventually prints 0 "found $5 leases" lease list || wrong "$1: leases are lost: $(last_words "$T/out")"
    eventually prints 0 OK put /small/7 again || wrong "$1: a put fails: $(last_words "$T/out")"
    stop
    start_stored 0
    healthy || wrong "$1: it does not start again: $(last_words)"
    eventually prints 0 '^again$' get /small/7 || wrong "$1: the put is lost: $(last_words "$T/out")"
    started[0]=$pid
    kill -9 "${started[@]}"
    wait "${started[@]}" 2>/dev/null
}

check three-of-e6bda01 78 2078279090 05dabed6b8cde4da 2
check three-of-09a1923 78 1783630687 05dabed6b8cde4da 2
check three-of-a52e3c81 78 2219468556 05dabed6b8cde4da 2
check 29d89920 3201 3131138760 b7c99145dc645e36 5
check 2c0621e0 1839 2418408729 75d8af081dd628c3 3
right

#!/bin/bash
# Three members of release 0.3.0 were killed while the first one lagged. They start with this release, the first one catches up,
# and all have the revision and the hashes that 0.3.0 reported.
. "$(dirname "$0")/preamble.sh"
tar --zstd -xf "$(dirname "$0")/../suite/data/29d89920.tar.zst" -C "$T" three-{0,1,2} || wrong "cannot unpack the members"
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
    curl -sm 20 -u root:secret "http://127.0.0.1:$((C + 10 * $1))/v2/keys/?recursive=true&sorted=true" | sha256sum | grep -q ^b7c99145dc645e36
}

for n in 2 1 0; do start_stored $n; done
healthy || wrong "the lagging member does not start: $(last_words)"
for n in 0 1 2; do
    eventually prints $n '"revision":3201\b.*"hash":3131138760\b' endpoint hashkv -w json || wrong "member $n: $(last_words "$T/out")"
    eventually has_v2_keys $n || wrong "member $n has other v2 keys"
done
eventually prints 0 'found 5 leases' lease list || wrong "leases are lost: $(last_words "$T/out")"
eventually prints 0 OK put /small/7 again || wrong "a put fails: $(last_words "$T/out")"
stop
start_stored 0
healthy || wrong "it does not start again: $(last_words)"
eventually prints 0 '^again$' get /small/7 || wrong "the put is lost: $(last_words "$T/out")"
right

#!/bin/bash
# A leader of the last release keeps the cluster version low while a member is down. A member of this release serves beside it, and
# raises the version once it leads. The absent member then catches up with the last release.
# shellcheck disable=SC2317 # `eventually` calls the functions.
. "$(dirname "$0")/preamble.sh"
OLD=${URD_LAST_RELEASE:-$(dirname "$URD")/../released/last/urd}
[ -x "$OLD" ] || untried "it needs the last release: run tools/testing/released.sh"
# The members have recorded these ports.
C=45100 P=45101
names=(old m1 m2)
export ETCDCTL_USER=root:secret
# The arguments are the program, the member's number and more flags.
start_stored() {
    local url=http://127.0.0.1:$((C + 10 * $2))
    run "$1" --name "${names[$2]}" --data-dir "$T/three-$2" --listen-client-urls "$url" --advertise-client-urls "$url" \
        --listen-peer-urls "http://127.0.0.1:$((P + 10 * $2))" "${@:3}"
}
has_version() { curl -sm 5 "http://127.0.0.1:$((C + 10 * $1))/version" | grep -q "\"urdcluster\":$2}"; }
put() { eventually at "$1" put "$2" "$value" >"$T/out" 2>&1 || wrong "no put at member $1: $(last_words "$T/out")"; }
has() { [ "$(at "$1" get "$2" --print-value-only 2>/dev/null)" = "$value" ]; }
leads() { grep -qx 'etcd_server_is_leader 1' <(curl -sm 5 "http://127.0.0.1:$((C + 10 * $1))/metrics"); }
# It is long enough for the newest form of compression.
value=$(seq -s ' ' 20000)

tar --zstd -xSf "$(dirname "$0")/../suite/data/29d89920.tar.zst" -C "$T" three-{0,1,2} || wrong "cannot unpack the members"
start_stored "$OLD" 1 --leader-priority=2
leader=$pid
start_stored "$OLD" 2
eventually leads 1 || wrong "m1 does not lead: $(last_words)"
put 1 before
stop

# With its long timeout, m2 leaves the election to m1.
start_stored "$URD" 2 "$LONG_TIMEOUT"
put 2 compressed
eventually has 1 compressed || wrong "the last release cannot read the value"
has_version 2 12 || wrong "the cluster version is not low: $(last_words)"

kill "$leader"
wait "$leader"
start_stored "$OLD" 1 --leader-priority=0
WAIT_SECONDS=90 eventually has_version 1 14 || wrong "m2 does not raise the version: $(last_words)"
start_stored "$OLD" 0
for n in 0 1 2; do
    eventually has "$n" compressed || wrong "member $n lacks the value: $(last_words)"
done
right

# Shared by `calm` and `sites`: members in separate network namespaces, with links that delay and lose packets.
# It needs root, iproute2, and Debian's vde-wirefilter and vde2. $URD is the server, with `urdctl` and `benchmark` beside it.

[ -n "${OWN_NAMESPACES:-}" ] || OWN_NAMESPACES=1 exec unshare --net --mount-proc --pid --fork --kill-child bash "$0" "$@"
fail() {
    echo "$*" >&2
    exit 2
}
URD=$(readlink -f "${URD:-$(dirname "$0")/../target/release/urd}")
BIN=$(dirname "$URD")
[ -x "$URD" ] && [ -x "$BIN/benchmark" ] || fail "there is no $URD with its tools: cargo build --release"

T=$(mktemp -d)
pids=()
cleanup() {
    kill -9 "${pids[@]}"
    wait
    rm -rf "$T"
} 2>/dev/null
trap cleanup EXIT

mkdir -p /run/netns && mount -t tmpfs none /run/netns || fail "cannot make namespaces"
ip link set lo up
ip link add name hub type bridge
ip address add 10.99.0.1/24 dev hub
ip link set hub up

url() { echo "http://10.99.0.1$1:${2:-2379}"; }
CLUSTER="m0=$(url 0 2380),m1=$(url 1 2380),m2=$(url 2 2380)"

# Repeats a command until it succeeds, for 30 seconds at most.
eventually() {
    local end=$((SECONDS + 30))
    until "$@" >/dev/null 2>&1; do
        [ $SECONDS -lt $end ] || fail "it does not succeed: $*"
        sleep 0.2
    done
}

# Makes host N. Further arguments are those of the wirefilter on its link to the hub, and apply to each direction.
host() {
    ip netns add "m$1"
    if [ $# = 1 ]; then
        ip link add name "port$1" type veth peer name "eth$1"
    else
        command -v wirefilter >/dev/null && command -v dpipe >/dev/null || fail "no wirefilter: apt-get install vde-wirefilter vde2"
        dpipe vde_plug "tap://port$1" = wirefilter "${@:2}" = vde_plug "tap://eth$1" 2>"$T/link$1.log" &
        pids+=($!)
        eventually ip link show "port$1"
        eventually ip link show "eth$1"
    fi
    ip link set "port$1" master hub up
    ip link set "eth$1" netns "m$1"
    ip -n "m$1" link set lo up
    ip -n "m$1" address add "10.99.0.1$1/24" dev "eth$1"
    ip -n "m$1" link set "eth$1" up
}

# Starts member N on its host, with more flags if given, and sets $pid.
member() {
    ip netns exec "m$1" "$URD" --name "m$1" --data-dir "$T/m$1" --initial-cluster "$CLUSTER" \
        --listen-client-urls "$(url "$1")" --advertise-client-urls "$(url "$1")" \
        --listen-peer-urls "$(url "$1" 2380)" --initial-advertise-peer-urls "$(url "$1" 2380)" "${@:2}" >"$T/m$1.log" 2>&1 &
    pid=$!
    pids+=("$pid")
}

# Runs urdctl at member N.
at() { "$BIN/urdctl" --endpoints "$(url "$1")" "${@:2}"; }

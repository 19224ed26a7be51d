# Shared by the cases in this folder: a member `m` with data in $T, and the three results of a case.
#
# A case repeats the steps of a user. It exits with 0 if the server did right, 1 if it did not, and 77 if this machine
# cannot run it; the last line of its output is the reason. A case whose preparation fails has failed.
# Add a new case to the list in ../suite/cases.rs, which makes it a test.
# Ports are fixed, so each case needs a network of its own:
#
#   URD=target/debug/urd unshare --net tools/testing/integration/cases/NAME.sh

: "${URD:?set it to the server to test}"
URD=$(readlink -f "$URD") C=2379 P=2380
export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=127.0.0.1:$C
ip link set lo up || { echo "cannot set up the loopback device: run this as root, by unshare --net"; exit 1; }

# A case that depends on its file system empties this variable before it reads this file.
T=$(mktemp -d --tmpdir="${URD_TEST_MEMORY:-}")
pids=()
cleanup() {
    [ ${#pids[@]} = 0 ] || kill -9 "${pids[@]}"
    wait
    rm -rf "$T"
} 2>/dev/null
trap cleanup EXIT

right() { exit 0; }
wrong() { echo "$*"; exit 1; }
untried() { echo "$*"; exit 77; }
# The last line that the server wrote.
last_words() { tail -n 1 "${1:-$T/m.log}" | cut -c 1-300; }

URLS=(--listen-client-urls "http://127.0.0.1:$C" --advertise-client-urls "http://127.0.0.1:$C" --listen-peer-urls "http://127.0.0.1:$P")
FIRST=(--initial-advertise-peer-urls "http://127.0.0.1:$P" --initial-cluster "m=http://127.0.0.1:$P")
# Raises the timeout of requests from 7 to 45 s. A costly request takes a second of CPU in a build for tests, which share the CPUs.
LONG_TIMEOUT=--election-timeout=20000

# Starts a program and sets $pid to its process id.
run() {
    "$@" >>"$T/m.log" 2>&1 &
    pid=$!
    pids+=("$pid")
}
# Starts the member, with more arguments if given.
member() { run "$URD" --name m --data-dir "$T/data" "${URLS[@]}" "$@"; }
runs() { kill -0 "$pid" 2>/dev/null; }
# Sleeps after the failure of attempt N, from 0.02 s up to half a second. Each attempt starts processes, which is costly.
back_off() {
    local pauses=(0.02 0.05 0.05 0.1 0.1 0.2 0.2 0.3)
    sleep "${pauses[$1]:-0.5}"
}
# Waits until the member is healthy. False once it has ended, or after 90 seconds.
healthy() {
    local end=$((SECONDS + 90)) failed_attempts=0
    until curl -sm 5 "http://127.0.0.1:$C/health" | grep -q '"true"'; do
        runs && [ $SECONDS -lt $end ] || return 1
        back_off $((failed_attempts++))
    done
}
# Starts the member, which must become healthy.
serve() {
    member "$@"
    healthy || wrong "it does not start: $(last_words)"
}
# Stops the member by SIGTERM. Exit code 143 is right too, because etcd ends by that signal.
stop() {
    kill "$pid"
    wait "$pid" || [ $? = 143 ] || wrong "SIGTERM ends it with $?: $(last_words)"
}

# Starts members `m` and `b` as a cluster, and sets $other to the process id of `b`.
pair() {
    local c=2479 p=2480
    local all=(--initial-cluster "m=http://127.0.0.1:$P,b=http://127.0.0.1:$p")
    run "$URD" --name b --data-dir "$T/b" --listen-client-urls "http://127.0.0.1:$c" --advertise-client-urls "http://127.0.0.1:$c" \
        --listen-peer-urls "http://127.0.0.1:$p" --initial-advertise-peer-urls "http://127.0.0.1:$p" "${all[@]}"
    other=$pid
    serve --initial-advertise-peer-urls "http://127.0.0.1:$P" "${all[@]}"
}

# Starts member N (0 to 2) of a cluster of three, with more arguments if given. Its data are in $T/mN, its log is $T/mN.log,
# its client port is $C + 10 N, and its metrics port is 2 above that.
THREE="m0=http://127.0.0.1:$P,m1=http://127.0.0.1:$((P + 10)),m2=http://127.0.0.1:$((P + 20))"
# Members run with the default timeouts. A case that an election would disturb puts a longer timeout into $PATIENT.
PATIENT=
one_of_three() {
    local c="http://127.0.0.1:$((C + 10 * $1))" p="http://127.0.0.1:$((P + 10 * $1))"
    "$URD" --name "m$1" --data-dir "$T/m$1" --listen-client-urls "$c" --advertise-client-urls "$c" --listen-peer-urls "$p" \
        --initial-advertise-peer-urls "$p" --initial-cluster "$THREE" --listen-metrics-urls "http://127.0.0.1:$((C + 10 * $1 + 2))" \
        $PATIENT "${@:2}" >>"$T/m$1.log" 2>&1 &
    pid=$!
    pids+=("$pid")
}
# Repeats a command until it succeeds. False after 30 seconds, or after $WAIT_SECONDS.
eventually() {
    local end=$((SECONDS + ${WAIT_SECONDS:-30})) failed_attempts=0
    until "$@"; do
        [ $SECONDS -lt $end ] || return 1
        back_off $((failed_attempts++))
    done
}

# Waits for the entry that raises a new cluster's version, for cases that expect the raft index or the files to stay the same.
# Files from before it are converted.
wait_for_newest_version() { eventually has_newest_version || wrong "the cluster version is not raised: $(last_words)"; }
has_newest_version() {
    curl -sm 5 "http://127.0.0.1:$C/version" | grep -q "\"urdcluster\":$("$URD" --version | awk '/^Cluster/ { print $NF }')}"
}

# Runs urdctl at member N of the three.
at() { ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10 * $1)) "$(dirname "$URD")/urdctl" --command-timeout 3s "${@:2}"; }
# Whether each of these members of the three is ready.
are_ready() {
    local n
    for n; do curl -fsm 3 "http://127.0.0.1:$((C + 10 * n + 2))/readyz" >/dev/null || return 1; done
}
# Prints the lines of member N's metrics that begin with this name.
metric() { curl -sm 3 "http://127.0.0.1:$((C + 10 * $1 + 2))/metrics" | grep "^$2[ {]"; }
# Whether the members of the further arguments have the serving state of the first.
is_in_state() {
    local n
    for n in "${@:2}"; do metric "$n" urd_serving_state | grep -q "\"$1\"" || return 1; done
}
# Whether member N's log has this text.
logs() { grep -qs -- "$2" "$T/m$1.log"; }
# Starts the members of the three whose numbers are the characters of the first argument, with the other arguments.
pid_of=()
start_members() {
    local n
    for n in $(grep -o . <<<"$1"); do
        one_of_three "$n" "${@:2}"
        pid_of[n]=$pid
    done
}
# Whether member N of the three leads.
is_leader() { metric "$1" etcd_server_is_leader | grep -q ' 1$'; }
# Makes member N of the three the leader.
elect() {
    local all=127.0.0.1:$C,127.0.0.1:$((C + 10)),127.0.0.1:$((C + 20)) id
    id=$(at "$1" member list | awk -F ', ' -v name="m$1" '$3 == name { print $1 }')
    is_leader "$1" || ETCDCTL_ENDPOINTS=$all "$(dirname "$URD")/urdctl" move-leader "$id"
    is_leader "$1"
} >/dev/null 2>&1
# Ends these members of the three with the signal in the first argument.
end_members() {
    local n
    for n in "${@:2}"; do kill "-$1" "${pid_of[n]}"; done
    for n in "${@:2}"; do wait "${pid_of[n]}"; done
    true
} 2>/dev/null

# Makes $T/NAME.pem and $T/NAME.key for localhost and 127.0.0.1, or for the names in $HOSTS, with the subject in the second
# argument. They are signed by $T/ca.pem, which the first call makes.
issue_certificate() {
    local key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    [ -e "$T/ca.pem" ] || openssl req -x509 "${key[@]}" -keyout "$T/ca.key" -out "$T/ca.pem" -subj /CN=ca -days 2
    openssl req "${key[@]}" -keyout "$T/$1.key" -subj "${2:-/O=$1}" |
        openssl x509 -req -CA "$T/ca.pem" -CAkey "$T/ca.key" -CAcreateserial -days 2 -out "$T/$1.pem" \
            -extfile <(echo "subjectAltName=${HOSTS:-DNS:localhost,IP:127.0.0.1}")
} 2>/dev/null

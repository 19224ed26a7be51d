# Shared by the cases of `urdctl doctor` and of the alerts: three members with TLS and authentication.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
MONITORING=$(readlink -f "$(dirname "$0")/../../../../packaging/monitoring")
cd "$T" || exit 1

KEY=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
openssl req -x509 "${KEY[@]}" -subj /CN=ca -days 365 -keyout ca.key -out ca.crt 2>/dev/null
# Issues member N a certificate for some days.
issue() {
    openssl req -x509 "${KEY[@]}" -subj "/CN=m$1" -days "$2" -CA "${ISSUER:-ca}.crt" -CAkey "${ISSUER:-ca}.key" -addext subjectAltName=IP:127.0.0.1 \
        -addext basicConstraints=CA:FALSE -keyout "m$1.key" -out "m$1.crt" 2>/dev/null
}
for n in 0 1 2; do issue $n 365; done
echo hunter2 >password
THREE=${THREE//http:/https:}
url() { echo "https://127.0.0.1:$((C + 10 * $1))"; }
export ETCDCTL_ENDPOINTS=$(url 0) ETCDCTL_CACERT=$T/ca.crt ETCDCTL_USER=root:hunter2

# Setting the default explicitly makes followers wait a second for a silent leader. Otherwise, a busy machine could cause enough
# elections for a finding.
PATIENT=--election-timeout=1000
# Like `start_members`. All members also get $FLAGS.
FLAGS=()
up() {
    local n peer
    for n in $(grep -o . <<<"$1"); do
        peer=https://127.0.0.1:$((P + 10 * n))
        start_members "$n" --{listen,advertise}-client-urls="$(url "$n")" --{listen,initial-advertise}-peer-urls="$peer" \
            --{,peer-}cert-file="m$n.crt" --{,peer-}key-file="m$n.key" --peer-trusted-ca-file=ca.crt --peer-client-cert-auth \
            --initial-root-password-file=password --bcrypt-cost=4 "${FLAGS[@]}" "${@:2}"
    done
}
# Starts member N as a cluster of its own.
alone() { up "$1" --initial-cluster="m$1=https://127.0.0.1:$((P + 10 * $1))" "${@:2}"; }
restart() {
    end_members TERM "$1"
    up "$@"
}

# Some findings outlast their cause. A case that causes one names its check here.
IGNORED=
# A busy machine delays round trips too, so they count only in a case that has a proxy.
IGNORE_NETWORK=--ignore=slow-network
report_has() {
    local pattern
    for pattern; do grep -q -- "$pattern" report || return 1; done
}
doctor_prints() {
    urdctl doctor $IGNORE_NETWORK ${IGNORED:+"--ignore=$IGNORED"} >report 2>&1
    [ $? = "$1" ] && report_has "${@:2}"
}
# Waits until the doctor exits with a code, and prints all patterns.
finds() {
    eventually doctor_prints "$@" || wrong "$(cat report)"$'\n'"the doctor does not find: $*"
    cat report
}
is_cured() {
    eventually doctor_prints 0 || wrong "$(cat report)"$'\n'"the cluster is not healthy in line ${BASH_LINENO[0]}"
    eventually urdctl put cured yes >/dev/null || wrong "a healthy cluster takes no write"
}
# Runs the urdctl commands of the last report as they are printed.
follow_advice() {
    local command
    : >advised
    while read -r command; do
        eventually bash -c "$command" >>advised 2>&1 || wrong "$command: $(last_words advised)"
    done < <(grep '^       .*urdctl ' report)
    [ -s advised ] || wrong "the report has no command"
}
put_random() { head -c "$2" /dev/urandom | urdctl put "$1" >/dev/null 2>&1; }

# Repeats a command in the background until `stop_repeating`, but for at most 150 seconds.
repeat() {
    touch repeating
    (
        end=$((SECONDS + 150))
        while [ -e repeating ] && [ $SECONDS -lt $end ]; do
            "$@"
            sleep 0.5
        done
    ) >>repeated 2>&1 &
    repeater=$!
    pids+=("$repeater")
}
stop_repeating() { ! rm repeating 2>/dev/null || wait "$repeater"; }

# Mounts a file system that `fsfreeze` can stall at the directory `disk`.
mount_disk() {
    [ -w /dev/loop-control ] || untried "it needs loop devices"
    truncate -s 800M image && mkfs.ext4 -q image && mkdir disk && mount -o loop image disk || wrong "no disk"
    trap 'stop_repeating; fsfreeze -u disk 2>/dev/null; umount --lazy disk; cleanup' EXIT
}

# Like `up`, for one member whose peers reach it through a proxy. While the file `congested` exists, the proxy waits 0.2 seconds
# before it forwards the next 4 KiB of a connection, in either direction.
up_behind_proxy() {
    local port=$((P + 10 * $1))
    IGNORE_NETWORK=
    run python3 -c '
import contextlib, os, socket, sys, threading, time
def copy(source, target):
    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with contextlib.suppress(OSError):
        while data := source.recv(4096):
            if os.path.exists("congested"):
                time.sleep(0.2)
            target.sendall(data)
    with contextlib.suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)
port = int(sys.argv[1])
listener = socket.create_server(("127.0.0.1", port))
while True:
    peer, _ = listener.accept()
    try:
        member = socket.create_connection(("127.0.0.1", port + 5))
    except OSError:
        peer.close()
        continue
    for arguments in (peer, member), (member, peer):
        threading.Thread(target=copy, args=arguments).start()
' "$port"
    eventually bash -c ": >/dev/tcp/127.0.0.1/$port" 2>/dev/null || wrong "the proxy does not start"
    up "$1" --listen-peer-urls="https://127.0.0.1:$((port + 5))" "${@:2}"
}

# The numbers of the members that Prometheus scrapes. By default, these are all that the case has started.
TARGETS=
# Saves the metrics that the alerts read, with the labels that Prometheus would add, in a file. Its first line is the time.
scrape() {
    local n is_up
    command -v promtool >/dev/null || untried "it needs promtool"
    [ -s names ] || grep -oE '\w+\{job=' "$MONITORING/alerts.yaml" | sed 's/^/^/; s/{job=/[{ ]/' | sort -u >names
    {
        echo "time $EPOCHREALTIME"
        for n in ${TARGETS:-${!pid_of[*]}}; do
            is_up=1
            curl -fsm 10 "http://127.0.0.1:$((C + 10 * n + 2))/metrics" >page || { is_up=0 && : >page; }
            echo "up $is_up" >>page
            # Most combinations of a method and a code never occur, and would only slow promtool down.
            grep -f names page | sed -E "/^grpc_.* 0$/d; s/^(\w+) /\1{} /; s/\{/{job=\"urd\",instance=\"m$n\",/"
        done
    } >"$1"
}
# Writes the alerts that would fire to the file `firing`, given the scrapes `first` and `second`.
#
# The second scrape becomes minute 15 of a test for promtool. For another 17 minutes, gauges keep their values, and counters grow
# at their rate between the scrapes. If the case has saved a scrape `earlier`, the counters have those values until minute 15, so
# that an alert can see events which do not recur.
evaluate_alerts() {
    touch earlier
    {
        cat <<END
rule_files: ['$MONITORING/alerts.yaml']
tests:
  - interval: 1m
    promql_expr_test:
      - expr: count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[16m]))
        eval_time: 32m
        exp_samples: []
    input_series:
END
        awk '
            { value = $NF; series = $0; sub(/ [^ ]*$/, "", series) }
            FILENAME == "earlier" { earlier[series] = value; next }
            FILENAME == "first" { first[series] = value; next }
            series == "time" { now = value; minutes = (now - first["time"]) / 60; next }
            {
                past = "_x15"
                step = 0
                if (series ~ /_(total|bucket)\{/) {
                    if (series in earlier) past = sprintf("%fx14", earlier[series])
                    if (value > first[series]) step = (value - first[series]) / minutes
                }
                # The clock of promtool starts at 0.
                if (series ~ /_time(stamp)?_seconds\{/ && value > 0) value += 15 * 60 - now
                printf "      - series: |-\n          %s\n        values: %s %f+%fx17\n", series, past, value, step
            }' earlier first second
    } >rules.test.yaml
    # The test expects no alert, so its failure lists those that fire.
    promtool test rules rules.test.yaml >promtool.log 2>&1 || grep -q 'got: .*alertname=' promtool.log ||
        wrong "promtool fails: $(cat promtool.log)"
    grep 'got: ' promtool.log | grep -oE 'Urd\w+' >firing
    true
}
# raises ALERT CHECK [PATTERN...] waits until the alert fires while the doctor has a finding of the check, and prints all patterns.
# The doctor needs up to 40 seconds to notice slow or failing requests.
raises() {
    local end=$((SECONDS + 75))
    scrape first
    while true; do
        urdctl doctor >report 2>&1
        if report_has "^[A-Z]* \[$2\]" "${@:3}" || [ $SECONDS -ge $end ]; then
            scrape second
            evaluate_alerts
            cat report firing
            grep -qx "$1" firing && report_has "^[A-Z]* \[$2\]" "${@:3}" && return
            if [ $SECONDS -ge $end ]; then
                grep -qx "$1" firing || wrong "$1 does not fire in line ${BASH_LINENO[0]}"
                wrong "$1 fires, but the doctor does not find: ${*:2}"
            fi
        fi
        sleep 2
    done
}
# Waits until no alert fires that matches one of these patterns. It retries because the extrapolation would turn a
# single hiccup of a busy machine into a lasting problem.
is_silent() {
    eventually fires_none_of "$@" || wrong "alerts fire in line ${BASH_LINENO[0]}: $(xargs <firing)"
}
fires_none_of() {
    scrape first
    put_random probe 10
    scrape second
    evaluate_alerts
    ! grep -qxf <(printf '%s\n' "$@") firing
}

# Shared by the cases of `urdctl doctor`: three members with TLS and authentication.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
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
restart() {
    end_members TERM "$1"
    up "$@"
}

doctor_prints() {
    local pattern
    urdctl doctor >report 2>&1
    [ $? = "$1" ] || return 1
    for pattern in "${@:2}"; do grep -q -- "$pattern" report || return 1; done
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

# Members and clients, for busybox's shell. Data directories are in the current directory, and all other files in $SCRATCH.
set -euo pipefail

WRITERS='1 2 3'
token=

fail() { echo "$*" >&2 && exit 1; }
url() { echo "http://127.0.0.1:${1}2379"; }
peer() { echo "http://127.0.0.1:${1}2380"; }
ctl() { urdctl --dial-timeout 60s --command-timeout 60s --endpoints "$(url "$1")" $(shift && echo "$@"); }
post() { wget -qO- -Y off ${token:+--header "Authorization: $token"} --post-data "$3" "$(url "$1")/v3/$2"; }
identity() { echo "--name m$1 --data-dir m$1 --initial-advertise-peer-urls $(peer "$1") --initial-cluster ${members:-m1=$(peer 1)}"; }

# start urd|etcd MEMBER [FLAG...]
start() {
    local program=$1 member=$2
    shift 2
    [ "$program" = etcd ] || set -- --io "$IO" --shards 2 --snapshot-count 50 "$@"
    "$program" $(identity "$member") --listen-peer-urls "$(peer "$member")" \
        --listen-client-urls "$(url "$member")" --advertise-client-urls "$(url "$member")" \
        --election-timeout "$ELECTION_MS" --heartbeat-interval $((ELECTION_MS / 10)) "$@" >> "$SCRATCH/m$member.log" 2>&1 &
    echo $! > "$SCRATCH/m$member.pid"
}

# stop SIGNAL MEMBER
stop() {
    local pid=$(cat "$SCRATCH/m$2.pid")
    kill "-$1" "$pid"
    wait "$pid" 2> /dev/null || true
}

# healthy MEMBER...
healthy() {
    local member deadline=$(($(date +%s) + 120))
    for member; do
        until wget -qO /dev/null -Y off "$(url "$member")/health" 2> /dev/null; do
            kill -0 "$(cat "$SCRATCH/m$member.pid")" 2> /dev/null || fail "member $member has exited"
            [ "$(date +%s)" -lt $deadline ] || fail "member $member does not become healthy"
            usleep $((ELECTION_MS * 100))
        done
    done
}

# The directories of earlier releases have authentication enabled.
log_in() { token=$(post 1 auth/authenticate '{"name":"root","password":"secret"}' | sed 's/.*"token":"\([^"]*\)".*/\1/'); }

# pairs WRITER FIRST LAST: prints a writer's keys and values. Both are valid base64, and values have up to 12 kB.
pairs() {
    awk -v writer="$1" -v first="$2" -v last="$3" 'BEGIN {
        for (n = first; n <= last; n++) {
            value = key = sprintf("test%d%07d", writer, n)
            for (i = 0; i < n % 11; i++) value = value value
            print key, value
        }
    }'
}

acknowledged() { cat "$SCRATCH/count$1" 2> /dev/null || echo 0; }
# acknowledge WRITER COUNT
acknowledge() { echo "$2" > "$SCRATCH/count$1"; }

# write MEMBER COUNT: each writer puts its next keys.
write() {
    local writer count pid pids=
    for writer in $WRITERS; do
        count=$(acknowledged $writer)
        pairs $writer $((count + 1)) $((count + $2)) > "$SCRATCH/pairs$writer"
        for pair in $(tr ' ' : < "$SCRATCH/pairs$writer"); do
            post "$1" kv/put "{\"key\":\"${pair:0:12}\",\"value\":\"${pair:13}\"}" > /dev/null
            count=$((count + 1))
            acknowledge $writer $count
        done &
        pids="$pids $!"
    done
    for pid in $pids; do wait "$pid" || fail "a put to member $1 has failed"; done
}

# verify MEMBER: it has every acknowledged write.
verify() {
    local writer lost
    post "$1" kv/range '{"key":"test","range_end":"tesu"}' | tr '{' '\n' |
        awk -F '"' '$2 == "key" { print $4, $20 }' > "$SCRATCH/found"
    for writer in $WRITERS; do pairs $writer 1 "$(acknowledged $writer)"; done > "$SCRATCH/expected"
    lost=$(sort "$SCRATCH/expected" "$SCRATCH/found" "$SCRATCH/found" | uniq -u | wc -l)
    [ "$lost" = 0 ] || fail "member $1 has lost $lost acknowledged writes"
}

# hash_of MEMBER [REVISION]
hash_of() { post "$1" maintenance/hashkv "{\"revision\":${2:-0}}" | grep -o '"hash":[0-9]*' | cut -d: -f2; }

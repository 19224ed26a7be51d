# Three members and a gRPC proxy, all on io_uring.
. "$ROOT/common.sh"

members=m1=$(peer 1),m2=$(peer 2),m3=$(peer 3)
proxy=4

# An idle CPU counts as waiting for a disk if any thread sleeps there in that state, so one such thread gives about 50 %.
expect_no_iowait() {
    local percent
    sync
    percent=$({ head -n 1 /proc/stat && sleep 5 && head -n 1 /proc/stat; } |
        awk '{ idle = $5 - idle; iowait = $6 - iowait } END { print int(100 * iowait / (idle + iowait)) }')
    echo "iowait of $1: $percent % of the idle time"
    [ "$percent" -lt 10 ]
}

# load MEMBER CLIENTS PUTS
load() {
    timeout 120 benchmark put --endpoints "$(url "$1")" --conns "$2" --clients "$2" --total "$3" --key-space-size 500 --val-size 256 \
        > "$SCRATCH/load.log" 2>&1 || fail "the load on $(url "$1") has failed or hangs"
    ! grep -q 'Error distribution' "$SCRATCH/load.log" || fail "the load on $(url "$1") has had errors"
    echo "$3 puts, $2 at a time, to $(url "$1"):" $(grep -E 'Average|Slowest' "$SCRATCH/load.log")
}

for member in 1 2 3; do start urd $member; done
healthy 1 2 3
urd grpc-proxy start --listen-addr 127.0.0.1:${proxy}2379 --endpoints "$(url 1)" > "$SCRATCH/m$proxy.log" 2>&1 &
echo $! > "$SCRATCH/m$proxy.pid"
healthy $proxy
for process in 1 2 3 $proxy; do
    ls -l "/proc/$(cat "$SCRATCH/m$process.pid")/fd" 2> /dev/null > "$SCRATCH/files" || true
    grep -q io_uring "$SCRATCH/files" || fail "process $process has no ring"
done
grep -o 'running on io_uring.*' "$SCRATCH/m1.log"

write 1 5
expect_no_iowait 'three idle members and a proxy'
# With one client, the shards sleep between all requests. With many connections, they gather completions.
load $proxy 1 100
load 2 64 640

for leader in 1 2 3 none; do
    [ $leader != none ] || fail 'no member leads'
    if ctl $leader endpoint status | grep -q 'true, false'; then break; fi
done
survivor=$((leader % 3 + 1))
stop KILL $leader
healthy $survivor
write $survivor 5
start urd $leader
healthy 1 2 3
for member in 1 2 3; do verify $member; done
hash=$(hash_of 1)
[ "$(hash_of 2) $(hash_of 3)" = "$hash $hash" ] || fail 'the hashes differ'
echo "after a kill of the leader, all members have every write and the hash $hash"

for member in 1 2 3; do stop TERM $member; done

#!/bin/bash
# A copy of a cluster of two runs in another network, and the client URL of one member leads to its copy. Ids, revisions and
# checksums are right, so only the comparison of `urdctl scrub --cluster` can notice.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
export ETCDCTL_COMMAND_TIMEOUT=30s ETCDCTL_ENDPOINTS=unix://$T/url0
# Starts member N of the cluster NAME, by a command that enters its network if given.
start() {
    local peer=http://127.0.0.1:$((P + 10 * $2))
    run "${@:3}" "$URD" --name "m$2" --data-dir "$T/$1$2" --listen-client-urls "unix://$T/$1$2.sock" \
        --advertise-client-urls "unix://$T/url$2" --listen-peer-urls "$peer" --initial-advertise-peer-urls "$peer" --initial-cluster "${THREE%,*}"
}
put() { ETCDCTL_ENDPOINTS=unix://$T/$1.sock eventually urdctl put a "$2" >/dev/null 2>&1 || wrong "a put at $1 fails: $(last_words)"; }
serves() { eventually curl -so /dev/null --unix-socket "$T/$1.sock" http://localhost/version || wrong "$1 does not start: $(last_words)"; }
finds() {
    ln -sfn "$T/${1}1.sock" "$T/url1"
    urdctl scrub --cluster >"$T/out" 2>&1
    [ $? = "$2" ] && grep -q "$3" "$T/out" || wrong "not exit code $2 with '$3': $(cat "$T/out")"
}
ln -s "$T/first0.sock" "$T/url0"
for n in 0 1; do start first $n; done
serves first0 && serves first1
kill "${pids[@]}"
wait
for n in 0 1; do cp -a "$T/first$n" "$T/copy$n" && start first $n; done
run unshare --net sh -c 'ip link set lo up && touch "$0" && exec sleep 240' "$T/network"
network=$pid
eventually test -e "$T/network" || wrong "there is no second network"
for n in 0 1; do start copy $n nsenter --target "$network" --net; done
for it in first0 first1 copy0 copy1; do serves $it; done

put first0 right
finds first 0 '2 members agree'
ETCDCTL_COMMAND_TIMEOUT=3s finds copy 1 'has not reached revision 2'
put copy0 other
finds copy 1 "keys differ at revision 2"

# A cluster with the same flags has the same ids and, here, the same keys.
kill "${pids[@]: -2}"
wait "${pids[@]: -2}"
for n in 0 1; do start new $n nsenter --target "$network" --net; done
serves new0 && serves new1 && put new0 right
finds new 1 'different histories'
right

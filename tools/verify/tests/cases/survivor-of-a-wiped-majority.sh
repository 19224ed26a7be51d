#!/usr/bin/env bash
# Two members lose their disks while the third is down, and form an empty cluster with the former ids. As their follower, the
# third one must not serve its old keys, and must keep its data.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
export ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10))
first() { ETCDCTL_ENDPOINTS=127.0.0.1:$C urdctl "$@"; }
put() { eventually urdctl put "$@" >/dev/null 2>&1 || wrong "a put fails"; }

for n in 0 1 2; do one_of_three $n; done
for n in $(seq 40); do put "old-$n" 1; done
eventually first get old-40 >/dev/null || wrong "the first member lags"
kill "${pids[0]}" && wait "${pids[0]}"
old=$(grep -oP '"term":\K\d+' "$T/m0.log" | tail -n 1)
kill -9 "${pids[@]:1}" && wait 2>/dev/null
rm -r "$T"/m[12]
for n in 1 2; do one_of_three $n; done
put new 1
# With a higher term, or a timeout, the third member would become the leader.
has_term() {
    [ "$(urdctl get new -w json | grep -oP '"raft_term":\K\d+')" -gt "$((old - 1))" ] && return
    for id in $(urdctl member list | grep -v ' m0,' | cut -d , -f 1); do
        ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10)),127.0.0.1:$((C + 20)) urdctl move-leader "$id" >/dev/null
    done
    false
} 2>/dev/null
eventually has_term || wrong "the term does not rise"

one_of_three 0 --election-timeout 50000
is_noticed() {
    [ "$(first --command-timeout 1s get old-40 --print-value-only 2>/dev/null)" != 1 ] ||
        wrong "two members give different responses to a linearizable read"
    grep -qs 'different clusters' "$T"/m?.log
}
eventually is_noticed || wrong "no member notices: $(last_words "$T/m0.log")"
kill "$pid" 2>/dev/null
wait "$pid"
urdutl tree dump --data-dir "$T/m0" --replay | grep old-40 >/dev/null || wrong "the old data are gone"
right

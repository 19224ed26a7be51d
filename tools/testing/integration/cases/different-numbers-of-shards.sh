#!/bin/bash
# Members with 1, 4 and 6 shards have the same data, although only two of them let other threads look up the keys of an entry.
. "$(dirname "$0")/preamble.sh"
one_of_three 0 --shards 1
one_of_three 1 --shards 4
one_of_three 2 --shards 6
ALL=127.0.0.1:$C,127.0.0.1:$((C + 10)),127.0.0.1:$((C + 20))
for port in $C $((C + 10)) $((C + 20)); do C=$port healthy || wrong "no cluster: $(last_words "$T/m0.log")"; done
load() {
    "$(dirname "$URD")/benchmark" --endpoints "$ALL" --conns 18 --clients 90 "$@" >"$T/out" 2>&1 ||
        wrong "benchmark $*: $(last_words "$T/out")"
}
load put --total 1500 --val-size 2000 --key-space-size 50
load kubernetes --total 1000 --objects 100 --val-size 2000 --list-weight 0 --watchers 0
grep -qx urd-prefetch "/proc/$pid/task"/*/comm || wrong "no thread has prepared an entry"
ETCDCTL_ENDPOINTS=$ALL
is_one_hash() { etcdctl endpoint hashkv >"$T/out" 2>&1 && [ "$(cut -d, -f2 "$T/out" | sort -u | wc -l)" = 1 ]; }
eventually is_one_hash || wrong "the hashes differ: $(xargs <"$T/out")"

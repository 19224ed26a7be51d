#!/bin/bash
# Two of three members are lost for good. The third one goes on with --force-new-cluster, and gets a new peer.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
ctl() { urdctl --command-timeout 30s "$@" >"$T/out" 2>&1; }
for n in 2 1 0; do one_of_three $n; done
healthy && ctl put kept 1 || wrong "no cluster: $(last_words "$T/m0.log")"
kill -9 "${pids[@]:0:2}"
wait "${pids[@]:0:2}" 2>/dev/null
rm -r "$T"/m[12]
urdctl --command-timeout 1s put unknown 1 >/dev/null 2>&1 && wrong "a minority takes a write"
stop
one_of_three 0 --force-new-cluster
healthy && ctl put new 1 || wrong "it takes no write: $(last_words "$T/m0.log")"

eventually ctl member add m1 --peer-urls "http://127.0.0.1:$((P + 10))" || wrong "member add: $(cat "$T/out")"
one_of_three 1 --initial-cluster "${THREE%,*}" --initial-cluster-state existing
C=$((C + 10)) healthy || wrong "the new member does not start: $(last_words "$T/m1.log")"
for key in kept new; do
    ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10)) ctl get $key --print-value-only && [ "$(cat "$T/out")" = 1 ] || wrong "$key is lost"
done
right

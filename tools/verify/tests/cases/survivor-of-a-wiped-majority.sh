#!/usr/bin/env bash
# Two members lose their disks while the third is down, and form an empty cluster with the former ids. The third one must not
# serve its old keys as if it belonged to them, and must keep its data.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
export ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10))
put() { eventually urdctl put "$@" >/dev/null 2>&1 || wrong "a put fails"; }

for n in 0 1 2; do one_of_three $n; done
for n in $(seq 40); do put "old-$n" 1; done
eventually urdctl --endpoints "127.0.0.1:$C" get old-40 >/dev/null || wrong "the first member lags"
kill "${pids[0]}" && wait "${pids[0]}"
kill -9 "${pids[@]:1}" && wait 2>/dev/null
rm -r "$T"/m[12]
for n in 1 2; do one_of_three $n; done
put new 1

one_of_three 0
is_noticed() {
    [ "$(urdctl --endpoints "127.0.0.1:$C" --command-timeout 1s get old-40 --print-value-only 2>/dev/null)" != 1 ] ||
        wrong "two members give different responses to a linearizable read"
    grep -qs 'different clusters' "$T"/m?.log
}
eventually is_noticed || wrong "no member notices: $(last_words "$T/m0.log")"
kill "$pid" 2>/dev/null
wait "$pid"
urdutl tree dump --data-dir "$T/m0" --replay | grep old-40 >/dev/null || wrong "the old data are gone"
right

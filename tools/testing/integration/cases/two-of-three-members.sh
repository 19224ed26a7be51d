#!/bin/bash
# A new cluster whose third member has not started yet has all features, and benchmark finds its leader through either member.
. "$(dirname "$0")/preamble.sh"
export ETCD_BOOTSTRAP_WITH=majority
one_of_three 1
one_of_three 0
healthy && C=$((C + 10)) healthy || wrong "no cluster: $(last_words "$T/m0.log")"
ctl() { etcdctl --command-timeout 30s "$@" >"$T/out" 2>&1 || wrong "$*: $(last_words "$T/out")"; }
ctl user add root:secret
ctl user grant-role root root
ctl auth enable
for port in $C $((C + 10)); do
    "$(dirname "$URD")/benchmark" --endpoints "127.0.0.1:$port" --user root:secret --target-leader put --total 5 >"$T/out" 2>&1 ||
        wrong "benchmark through port $port: $(head -n 1 "$T/out")"
done
said=$("$(dirname "$URD")/benchmark" --endpoints "127.0.0.1:$C" --target-leader put --total 5 2>&1)
[[ $said == *'requires authentication: log in with --user'* ]] || wrong "benchmark without --user: $said"
one_of_three 2
C=$((C + 20)) healthy || wrong "the third member does not join: $(last_words "$T/m2.log")"

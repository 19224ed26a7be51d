#!/bin/bash
# A user whose role covers only /team/ runs every workload of `benchmark` beside an application's keys, and nothing remains.
# Without a prefix, the workloads leave the keys and the history of others alone too.
. "$(dirname "$0")/preamble.sh"
BIN=$(dirname "$URD")
serve --bcrypt-cost 4
ctl() { "$BIN/urdctl" --user root:secret --command-timeout 30s "$@" 2>"$T/out" || wrong "$*: $(last_words "$T/out")"; }
{
    ctl auth enable --create-root
    ctl role add team
    ctl role grant-permission team readwrite /team/ --prefix
    ctl user add bench:sesame
    ctl user grant-role bench team
    for key in /team/0 /team/0 /team/pods/a watchkey compact_rev_key fairness-put b; do ctl put $key kept; done
} >/dev/null
contents() { ctl get '' --prefix -w fields | grep -E '"(Key|ModRevision)"'; ctl lease list; }
before=$(contents)

loads=('load --mix get,put,insert,delete,list,cas,leased-put --watchers 1 --key-space-size 9 --total 50'
    'put --key-size 1 --key-space-size 64 --sequential-keys --total 64' 'txn-put --total 5' 'txn-mixed --total 20'
    'documents --documents 3 --max-size 5000 --total 5' 'stm --total 5 --stm-locker lock-client' 'stm --total 5 --stm-locker lock-rpc'
    'watch --streams 1 --watch-per-stream 2 --put-total 5' 'watch-latency --streams 1 --put-total 5' 'watch-get --watchers 2'
    'watch-many --watchers 5 --txn-ops 2 --total 5' 'watch-resume --watchers 2 --history 5 --total 2' 'lease-keepalive --total 5'
    'queue --past-items 5 --total 5' 'lock --past-holders 5 --total 5' 'discovery --watchers 1 --ttl 2 --total 2' 'connect --total 2'
    'gateway put --total 5' 'fairness --half 100ms --listers 1 --keys 5' 'kubernetes --objects 5 --total 40 --event-weight 50')
for flags in '--user bench:sesame --prefix /team/' '--user root:secret'; do
    for load in "${loads[@]}"; do
        read -ra words <<<"$flags --clean-up $load"
        "$BIN/benchmark" "${words[@]}" >"$T/out" 2>&1 || wrong "$flags $load: $(tail -n 3 "$T/out" | xargs)"
    done
    [ "$(contents)" = "$before" ] || wrong "$flags: keys or leases have changed: $(contents | xargs)"
done
# etcd's tool would write the key `b` here.
"$BIN/benchmark" --user root:secret put --key-size 1 --key-space-size 64 --sequential-keys --total 64 >"$T/out" 2>&1 || wrong "put fails"
"$BIN/benchmark" --user root:secret txn-mixed --total 20 >"$T/out" 2>&1 || wrong "txn-mixed fails"
ctl del benchmark-keys/ --prefix >/dev/null
[ "$(contents)" = "$before" ] || wrong "without --clean-up, other keys have changed: $(contents | xargs)"
ctl get /team/0 --rev 2 >/dev/null

#!/bin/bash
# All members are lost. Three are restored from a snapshot: they keep its origin, and branch where it was taken.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
# Prints the origin and the timeline of the member at a port.
history_at() { ETCDCTL_ENDPOINTS=127.0.0.1:$1 urdctl endpoint status --history | awk -F ', ' '{ print $(NF - 1), $NF }'; }
# Prints a field of the history in a stopped member's directory.
stored() { urdutl status --data-dir "$T/$1" | sed -n "s/^history\.$2: //p"; }
serve "${FIRST[@]}"
urdctl put kept 1 >/dev/null && etcdctl snapshot save "$T/backup" >/dev/null 2>&1 && urdctl put lost 1 >/dev/null || wrong "no snapshot"
read -r origin timeline < <(history_at $C)
[[ $origin =~ ^[0-9a-f]{16}$ ]] || wrong "the cluster has no origin: $origin"
urdctl endpoint status -w json | grep -i -e history -e origin && wrong "the status has new fields without --history"
kill -9 "$pid"
wait "$pid" 2>/dev/null
[ "$(stored data timeline)" = "$timeline" ] || wrong "the directory has the timeline $(stored data timeline)"
rm -r "$T/data"
taken() { urdutl snapshot status --history "$T/$1" | cut -d ' ' -f 7- | tr -d ,; }
index=$(taken backup | cut -d ' ' -f 3)
[ "$(taken backup)" = "$origin $timeline $index" ] && [ "$index" -gt 1 ] || wrong "the snapshot has: $(taken backup)"

for n in 0 1 2; do
    urdutl snapshot restore "$T/backup" --name "m$n" --data-dir "$T/m$n" --initial-cluster "$THREE" --bump-revision 100 --mark-compacted \
        --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10 * n))" >"$T/out" 2>&1 || wrong "no restore: $(cat "$T/out")"
done
branches() { [ "$(for it in origin parent.{timeline,index,revision}; do stored "$1" $it; done | xargs)" = "$origin $timeline $index 2" ]; }
branches m0 && [ "$(stored m0 timeline)" = pending ] || wrong "the restore has: $(urdutl status --data-dir "$T/m0" | grep history)"
for n in 2 1 0; do one_of_three $n; done
for n in 0 1 2; do C=$((C + 10 * n)) healthy || wrong "no cluster: $(last_words "$T/m$n.log")"; done
[ "$(urdctl get '' --prefix --keys-only | xargs)" = kept ] || wrong "the keys are not those of the snapshot"
restored=$(for n in 0 1 2; do history_at $((C + 10 * n)); done | sort -u)
[[ $restored =~ ^$origin\ [0-9a-f]{16}$ && $restored != *$timeline ]] || wrong "the restored members have: $restored"
urdctl scrub --cluster >"$T/out" 2>&1 || wrong "the members disagree: $(cat "$T/out")"
{ kill -9 "${pids[@]:1}" && wait; } 2>/dev/null

# etcd restores the snapshot and goes on. Its own snapshots and its directory still name the place at which it has branched.
etcdctl snapshot restore "$T/backup" --name m --data-dir "$T/etcd" "${FIRST[@]}" >"$T/out" 2>&1 || wrong "etcd's restore: $(cat "$T/out")"
run etcd --name m --data-dir "$T/etcd" "${URLS[@]}"
healthy && etcdctl put more 1 >/dev/null && etcdctl snapshot save "$T/of-etcd" >/dev/null 2>&1 || wrong "etcd fails: $(last_words)"
stop
[ "$(taken of-etcd)" = "$origin $timeline $index" ] || wrong "etcd's snapshot has: $(taken of-etcd)"
urdutl import --from "$T/etcd" --data-dir "$T/imported" >"$T/out" 2>&1 && branches imported || wrong "the import: $(cat "$T/out")"
right

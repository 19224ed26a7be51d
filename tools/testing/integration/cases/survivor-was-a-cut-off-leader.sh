#!/bin/bash
# A leader logs a write that it cannot commit, and the majority uses the same revision for another one. Then only the former leader
# is left. Whether it is forced or restored, it keeps its write, and clients of the majority notice that theirs is lost.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
reads() { [ "$(at "$1" get key --print-value-only "${@:3}" 2>/dev/null)" = "$2" ]; }
log_has() { grep -rqa "$1" "$T/m0/member/wal"; }
check() {
    eventually reads 0 unconfirmed || wrong "$1: the end of the log is lost: $(last_words "$T/m0.log")"
    printf 'mod("key") = "%s"\n\n\n\n' "$seen" | at 0 txn | grep -q FAILURE || wrong "$1: a stale compare succeeds"
    timeout 30 etcdctl watch key --rev $((seen + 1)) 2>&1 | grep -q compacted || wrong "$1: a watcher skips a write"
    reads 0 first --rev $((seen - 1)) || wrong "$1: the history is not readable"
    at 0 history key --from-revision $((seen + 1)) 2>&1 | grep -q 'a recovery' || wrong "$1: history does not name the recovery"
}
PATIENT=--election-timeout=5000
start_members 012
eventually at 0 put key first >/dev/null 2>&1 && eventually elect 0 || wrong "no cluster: $(last_words "$T/m0.log")"
eventually reads 1 first && eventually reads 2 first || wrong "the followers lag"
kill -STOP "${pid_of[1]}" "${pid_of[2]}"
at 0 --command-timeout 1s put key unconfirmed >/dev/null 2>&1
eventually log_has unconfirmed || wrong "the leader does not log the write"
end_members KILL 0 1 2
PATIENT=
start_members 12
eventually reads 1 first && eventually at 1 put key lost >/dev/null 2>&1 || wrong "the majority does not serve"
seen=$(at 1 history key --values | awk '/"lost"/ { print $1; exit }')
end_members KILL 1 2
cp -a "$T/m0" "$T/copy"

start_members 0 --force-new-cluster
check forced
end_members KILL 0

rm -r "$T"/m[012]
for n in 0 1; do
    "$(dirname "$URD")/urdutl" snapshot restore "$T/copy/member/snap/db" --name "m$n" --data-dir "$T/m$n" --initial-cluster "$THREE" \
        --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10 * n))" >"$T/out" 2>&1 || wrong "no restore: $(last_words "$T/out")"
done
# The flag is left over, and must not split the restored cluster.
start_members 0 --force-new-cluster
start_members 1
check restored
[ "$(at 0 member list | wc -l)" = 3 ] && eventually reads 1 unconfirmed || wrong "the restored members form no cluster"
right

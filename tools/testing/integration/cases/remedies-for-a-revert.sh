#!/usr/bin/env bash
# A member cannot go back to etcd, because its carrier cannot restart or because it has no data yet.
# The case runs a copy of the binary, which the directory in memory may not allow.
URD_TEST_MEMORY= . "$(dirname "$0")/remedies.bash"
ETCD=$(command -v "${ETCD:-etcd}")
runs_as() { urdctl takeover status | grep "^m: runs $1 "; }

install -m 755 "$URD" "$T/urd"
URD=$T/urd serve "${FIRST[@]}" --carried-etcd "$ETCD" --takeover-after 1s
must eventually runs_as Urd && put value && chmod a-x "$T/urd"
must eventually urdctl takeover status
"${URD%/*}/urdctl" --command-timeout 30s takeover revert >"$T/revert.log" 2>&1 &
client=$!
pids+=("$client")
exits_with 'cannot restart.*start this member again'
{ kill "$client"; wait "$client"; } 2>/dev/null
serves value --carried-etcd "$ETCD"

# A learner gets no data, because it joins while the cluster has no leader.
export ETCD_STRICT_RECONFIG_CHECK=false
# A change that times out may still take effect, so these two repeat it until the list shows it.
has_members() { [ "$(at 0 member list | wc -l)" = "$1" ]; }
is_added() { at 0 member add m2 --learner --peer-urls "${THREE##*=}"; has_members 3; }
is_removed() { at 0 member remove "$(at 0 member list | grep "${THREE##*=}" | cut -d , -f 1)"; has_members 2; }
has_value() { [ "$(at 2 get key --consistency s --print-value-only)" = value ]; }
THREE=${THREE%,*} start_members 01
must eventually is_added && must eventually at 0 put key value
# The learner is admitted, but fails at its audit log before it gets any data.
start_members 2 --initial-cluster-state existing --audit-log /dev/null/audit && wait "${pid_of[2]}"
: >"$T/m2.log"
end_members KILL 1 && must eventually eval 'metric 0 etcd_server_has_leader | grep " 0$"'
start_members 2 --initial-cluster-state existing
eventually logs 2 'opened checkpoint and log' || wrong "the learner does not start: $(last_words "$T/m2.log")"
end_members TERM 2
run urdutl revert --data-dir "$T/m2"
exits_with 'has no complete data yet.*Remove it from the cluster, and add it again with an empty data directory'
start_members 1
must eventually is_removed && move_away "$T/m2" && must eventually is_added
start_members 2 --initial-cluster-state existing
must eventually has_value && end_members TERM 2
must urdutl revert --data-dir "$T/m2"
right

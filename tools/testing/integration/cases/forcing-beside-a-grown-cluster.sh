#!/usr/bin/env bash
# A member bootstraps a cluster alone, and is killed when it has three members, of which only its log knows. Two more join meanwhile.
# --force-new-cluster must find the majority of the five, although the member's flags name none of them.
. "$(dirname "$0")/preamble.sh"
peer_url() { echo "http://127.0.0.1:$((P + 10 * $1))"; }
# Adds the member of the first argument through that of the second, and starts it.
join() {
    eventually at "$2" member add "m$1" --learner --auto-promote --peer-urls "$(peer_url "$1")" >/dev/null 2>&1 || wrong "member $1 is not added"
    THREE+=,m$1=$(peer_url "$1")
    start_members "$1" --initial-cluster-state existing --strict-reconfig-check=false
    eventually are_ready "$1" 2>/dev/null || wrong "member $1 does not join: $(last_words "$T/m$1.log")"
}

THREE=m0=$(peer_url 0)
start_members 0 --strict-reconfig-check=false
join 1 0
join 2 0
end_members KILL 0
eventually at 1 put key value >/dev/null 2>&1 || wrong "two of three members take no put"
join 3 1
join 4 1

THREE=m0=$(peer_url 0)
# Without the files `disk` and `disk.copy`, the member does not know the id of its log.
for lost in members disk; do
    rm -f "$T/m0/member/snap/urd/$lost"* "$T/m0.log"
    start_members 0 --force-new-cluster
    eventually logs 0 'a majority of this cluster runs' || wrong "without $lost it is not refused: $(last_words "$T/m0.log")"
    wait "${pid_of[0]}" && wrong "a member is forced beside a majority"
done

end_members KILL 2 3 4
# Without the id of its log, m0 cannot show that it continues this cluster, and would yield to a leader.
eventually eval 'metric 1 etcd_server_has_leader | grep -q " 0$"' || wrong "m1 keeps a leader without a majority"
start_members 0 --force-new-cluster
eventually at 0 put key alone >/dev/null 2>&1 || wrong "it is refused without a majority: $(last_words "$T/m0.log")"
right

#!/bin/bash
# A follower with a frozen disk serves probes, writes, reads and renewals. A leader with one transfers leadership, and sends its
# clients to the others until the disk works again.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
[ -w /dev/loop-control ] || untried "it needs loop devices"
truncate -s 400M "$T/image" && mkfs.ext4 -q "$T/image" && mkdir "$T/m0" && mount -o loop "$T/image" "$T/m0" || wrong "no disk"
trap 'fsfreeze -u "$T/m0" 2>/dev/null; umount --lazy "$T/m0"; cleanup' EXIT
sheds() { metric 0 urd_sheds_clients | grep -q " $1\$"; }

# Elections would make the follower write a new term.
PATIENT=--election-timeout=3000
start_members 012 --shed-clients-delay=2s
eventually are_ready 0 1 2 && eventually elect 1 || wrong "no cluster: $(last_words "$T/m0.log")"
eventually at 0 put key 0 >/dev/null && eventually are_ready 0 || wrong "no put"
lease=$(at 1 lease grant 600 | awk '{ print $2 }')
fsfreeze -f "$T/m0" || wrong "the disk is not frozen"
for value in 1 2 3; do
    at 0 put key $value >/dev/null || wrong "a follower with a frozen disk takes no put"
    [ "$(at 0 get key --print-value-only)" = $value ] || wrong "a follower with a frozen disk serves no read"
done
at 0 lease keep-alive --once "$lease" >/dev/null || wrong "a follower with a frozen disk renews no lease"
curl -fsm 5 "http://127.0.0.1:$((C + 2))/livez" >/dev/null || wrong "/livez does not respond"
fsfreeze -u "$T/m0"

eventually elect 0 || wrong "m0 does not lead"
fsfreeze -f "$T/m0" || wrong "the disk is not frozen"
at 1 put key 4 >/dev/null || wrong "a leader with a frozen disk commits nothing"
eventually sheds 1 || wrong "it does not send its clients away: $(last_words "$T/m0.log")"
eventually eval 'is_leader 1 || is_leader 2' || wrong "it does not transfer leadership"
curl -fsm 5 --http2-prior-knowledge "http://127.0.0.1:$C/livez" >/dev/null || wrong "/livez does not respond over HTTP/2"
for value in 5 6 7 8 9; do
    ETCDCTL_ENDPOINTS=127.0.0.1:$C,127.0.0.1:$((C + 10)) etcdctl put key $value >/dev/null || wrong "etcd's client uses the frozen member"
done
ETCDCTL_ENDPOINTS=127.0.0.1:$C,127.0.0.1:$((C + 10)) "$(dirname "$URD")/urdctl" put key 10 >/dev/null 2>&1 || wrong "urdctl uses the frozen member"
curl -sm 5 "http://127.0.0.1:$((C + 2))/readyz" | grep -q 'sends its clients to the others' || wrong "it is ready while it sheds"
alone() { etcdctl --dial-timeout 30s --command-timeout 30s "$@" >/dev/null; }
alone get key --consistency s && alone lease keep-alive --once "$lease" || wrong "a client without another endpoint is locked out"
etcdctl --dial-timeout 30s --command-timeout 30s put key last >"$T/out" 2>&1 &
waiting=$!
# The put waits for longer than an election timeout.
sleep 5
fsfreeze -u "$T/m0"
wait $waiting || wrong "a client of this member alone is not served afterwards: $(last_words "$T/out")"
eventually sheds 0 || wrong "it still sends its clients away"
right

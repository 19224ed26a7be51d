#!/bin/bash
# Members die, start without a quorum, and are added by mistake. Guests learn only what the probes show.
. "$(dirname "$0")/doctor-preamble.sh"
up 012
is_cured
grep -q '"starting Urd"' <(head -n 1 m0.log | grep "$T/m0" | grep version) || wrong "the log begins with: $(head -n 1 m0.log)"
ETCDCTL_USER= finds 3 'log in with --user'
ETCDCTL_USER=root:wrong finds 3 rejected
urdctl put private-key private-value >/dev/null && urdctl doctor --bundle >/dev/null 2>&1
grep -q quota-backend-bytes urd-doctor.json && ! grep -qE 'private-|hunter2' urd-doctor.json || wrong "the bundle is wrong"

end_members KILL 2
finds 1 'm2 is down' 'm1 cannot reach it.*refused' 'do not restart'
raises UrdMemberDown member
raises UrdQuorumAtRisk member
logs 0 '"warn".*lost TCP streaming connection' || wrong "no warning of the lost member"

end_members KILL 1
finds 2 'quorum is lost' 'reaches 1 of 3' 'm1 is down'
raises UrdNoLeader quorum
grep -q 'systemctl start' report && wrong "a command bypasses the conditions of [quorum]"
ETCDCTL_USER= finds 2 'quorum is lost'
grep -qE 'm[12]|https' report && wrong "a guest sees the members"
says_no_leader() { urdctl --command-timeout=1s "$@" 2>&1 | grep -q 'no leader'; }
for command in "endpoint status" "get key" "member list" "watch key"; do
    eventually says_no_leader $command || wrong "$command does not name the cause"
done

end_members KILL 0
finds 2 'No endpoint responds'
up 0
finds 2 'quorum is lost' 'm0 is still starting'
eventually says_no_leader get key || wrong "a starting member looks dead"
up 12
is_cured

eventually urdctl member add m3 --peer-urls=https://127.0.0.1:1 >/dev/null 2>&1 || wrong "member add fails"
finds 1 'has never started'
follow_advice
is_cured
right

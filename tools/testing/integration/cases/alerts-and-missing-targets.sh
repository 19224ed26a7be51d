#!/bin/bash
# Members vanish from the targets of Prometheus, as pods that are Pending do. A learner does not count as a voter.
. "$(dirname "$0")/doctor-preamble.sh"
PATIENT=--election-timeout=3000
up 012
is_cured
issue 3 365
peer=https://127.0.0.1:$((P + 30))
eventually urdctl member add m3 --learner --peer-urls="$peer" >/dev/null || wrong "member add fails"
join() { up 3 --initial-cluster="$THREE,m3=$peer" --initial-cluster-state=existing; }
join
is_cured
is_silent UrdMemberDown UrdQuorumAtRisk

end_members TERM 3
TARGETS="0 1 2" raises UrdMemberDown member 'm3 is down'
TARGETS="0 1 2" is_silent UrdQuorumAtRisk
join
is_cured

# Three members respond, but only two of them vote.
end_members TERM 2
raises UrdQuorumAtRisk member 'm2 is down' 'do not restart'
TARGETS="0 1 3"
raises UrdMemberDown member 'm2 is down'
raises UrdQuorumAtRisk member 'm2 is down'
right

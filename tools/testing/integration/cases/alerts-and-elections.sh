#!/bin/bash
# The leadership moves four times. Then the leader dies while the others cannot record their votes.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/doctor-preamble.sh"
mount_disk
PATIENT=--election-timeout=3000
for n in 0 1 2; do up $n --data-dir="disk/m$n"; done
is_cured
lead() {
    local id
    id=$(urdctl member list | awk -F ', ' -v name="m$1" '$3 == name { print $1 }')
    is_leader "$1" || ETCDCTL_ENDPOINTS=$(url 0),$(url 1),$(url 2) urdctl move-leader "$id"
    is_leader "$1"
}
eventually lead 1 || wrong "m1 does not lead"
scrape earlier
for n in 2 0 1 2; do eventually lead $n || wrong "m$n does not lead"; done
raises UrdLeaderChanges elections 'm0 has seen [0-9]* leader changes'
rm earlier
IGNORED=elections
is_cured

fsfreeze -f disk
# A process cannot exit while it waits for a frozen disk, so it is paused instead.
kill -STOP "${pid_of[2]}"
TARGETS="0 1" raises UrdNoLeader leader 'although a quorum is connected'
fsfreeze -u disk
kill -CONT "${pid_of[2]}"
# As the finding says, an idle member is slow to notice that its disk has recovered.
run benchmark put --endpoints="$(url 0)" --cacert=ca.crt --user="$ETCDCTL_USER" --rate=10 --duration=30s
is_cured
right

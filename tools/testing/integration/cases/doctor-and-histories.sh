#!/bin/bash
# Two members lose their disks and form an empty cluster, while the third is down.
. "$(dirname "$0")/doctor-preamble.sh"
up 012
is_cured
# A later entry records that the write is committed.
urdctl put cured again >/dev/null
end_members KILL 0 1 2
rm -r m1 m2
up 12 --bootstrap-with majority
eventually are_ready 1 2 || wrong "two of three form no cluster"
up 0
finds 1 'different histories' 'm1 refuses m0' 'Delete nothing' 'm1 is serving; keys: 0' 'm0 is not serving; keys: 1'
raises UrdHistoryConflict history
ETCDCTL_ENDPOINTS=$(url 1) finds 1 'm0 was not compared'
ETCDCTL_USER= finds 2 'different histories'
end_members TERM 0
urdutl tree dump --data-dir m0 --replay | grep -q cured || wrong "urdutl does not show the keys"
end_members TERM 1 2
up 0 --force-new-cluster
finds 1 'm0 is running with --force-new-cluster'
restart 0
is_cured
right

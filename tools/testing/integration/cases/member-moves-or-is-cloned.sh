#!/bin/bash
# A clone of a running member is refused, and leaves no trace. The member itself may come back at an address that nobody knows.
. "$(dirname "$0")/preamble.sh"
start_members 012
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
end_members TERM 2
cp -a "$T/m2" "$T/m5"
start_members 2
eventually are_ready 2 || wrong "no restart: $(last_words "$T/m2.log")"

THREE=m5=http://127.0.0.1:$((P + 50)) start_members 5
for n in 0 1 5; do eventually logs $n 'is a clone of member' || wrong "m$n does not name the clone: $(last_words "$T/m$n.log")"; done
are_ready 5 && wrong "the clone is ready"
end_members KILL 5
has_both_peers() { [ "$(metric "$1" etcd_network_active_peers | grep -c ' 1$')" = 2 ]; }
for n in 0 1; do eventually has_both_peers $n || wrong "m$n has lost a peer with the clone"; done

end_members TERM 2
moved=http://127.0.0.1:$((P + 70))
start_members 2 --listen-peer-urls "$moved" --initial-advertise-peer-urls "$moved"
eventually are_ready 2 || wrong "the moved member is not ready: $(last_words "$T/m2.log")"
eventually logs 0 'cannot be reached at its peer URL' || wrong "the outdated URL is not reported"
id=$(at 2 member list | awk -F ', ' '$3 == "m2" { print $1 }')
eventually at 2 member update "$id" --peer-urls "$moved" || wrong "no update through the moved member"
right

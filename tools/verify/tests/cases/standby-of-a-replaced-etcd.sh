#!/bin/bash
# A standby neither mixes nor discards its data when etcd starts empty, and follows again once etcd has its data back.
# After the switch, a copy of the standby's directory leaves etcd's alarms raised.
. "$(dirname "$0")/preamble.sh"
alone() { start_members "$1" --initial-cluster="m$1=http://127.0.0.1:$((P + 10 * $1))" "${@:2}"; }
start_etcd() {
    URD=etcd alone 0
    eventually at 0 get key >/dev/null 2>&1 || wrong "etcd does not start: $(last_words "$T/m0.log")"
}
start_standby() { alone "$1" --migrate-from="http://127.0.0.1:$C"; }
prints() { grep -q -- "$1" <(at "${@:2}" 2>&1); }
keeps_its_copy() {
    eventually prints 'does not continue revision 3' 1 migrate status || wrong "$1: $(at 1 migrate status)"
    prints copied 1 get key --consistency=s || wrong "$1: the copy has changed"
    prints 'no complete copy' 1 get key || wrong "$1: a stale read succeeds"
    prints 'no complete copy' 1 put key lost || wrong "$1: a write is forwarded"
    eventually prints 'DOWN.*restored or replaced' 1 doctor || wrong "$1: $(at 1 doctor)"
}
start_etcd
for value in first copied; do at 0 put key $value; done
start_standby 1
eventually prints copied 1 get key || wrong "no copy: $(last_words "$T/m1.log")"
C=$((C + 10)) wait_for_newest_version

# The same key reaches the same revision and version, so that only its value differs.
end_members TERM 1 0
mv "$T/m0" "$T/original"
start_etcd
for value in first other later; do at 0 put key $value; done
start_standby 1
keeps_its_copy "after the replacement"
end_members KILL 1
at 0 compaction 4 || wrong "no compaction"
start_standby 1
keeps_its_copy "after a compaction"

end_members TERM 0
rm -r "$T/m0" && mv "$T/original" "$T/m0"
start_etcd
eventually at 1 put key resumed 2>/dev/null || wrong "it does not resume: $(at 1 migrate status)"

end_members TERM 1
cp -a "$T/m1" "$T/m2"
for n in 1 2; do start_standby $n; done
eventually are_ready 1 2 && at 1 migrate finish && at 2 migrate abort || wrong "no switch"
prints 'corrupt cluster' 0 put key old || wrong "the copy has disarmed the alarms"
right

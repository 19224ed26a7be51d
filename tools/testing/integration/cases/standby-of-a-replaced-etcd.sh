#!/bin/bash
# A standby neither mixes nor discards its data when etcd starts empty.
# After the switch, a copy of the standby's directory leaves the source's alarms raised.
. "$(dirname "$0")/preamble.sh"
alone() { start_members "$1" --initial-cluster="m$1=http://127.0.0.1:$((P + 10 * $1))" "${@:2}"; }
start_etcd() {
    URD=etcd alone 0
    eventually at 0 get key >/dev/null 2>&1 || wrong "etcd does not start: $(last_words "$T/m0.log")"
}
start_standby() { alone "$1" --migrate-from="http://127.0.0.1:$C"; }
prints() { grep -q -- "$1" <(at "${@:2}" 2>&1); }
keeps_its_copy() {
    eventually prints 'may not continue revision 3' 1 migrate status || wrong "$1: $(at 1 migrate status)"
    prints copied 1 get key --consistency=s || wrong "$1: the copy has changed"
    prints 'no complete copy' 1 get key || wrong "$1: a stale read succeeds"
    prints 'no complete copy' 1 put key lost || wrong "$1: a write is forwarded"
    prints 'restored or replaced.*etcd was not stopped' 1 migrate finish || wrong "$1: a switch begins"
    eventually prints 'DOWN.*restored or replaced' 1 doctor || wrong "$1: $(at 1 doctor)"
}
start_etcd
for value in first copied; do at 0 put key $value; done
start_standby 1
eventually prints copied 1 get key || wrong "no copy: $(last_words "$T/m1.log")"
C=$((C + 10)) wait_for_newest_version

# The same key reaches the same revision and version, so that only its value differs.
end_members TERM 1 0
rm -r "$T/m0"
start_etcd
for value in first other later; do at 0 put key $value; done
start_standby 1
keeps_its_copy "after the replacement"
end_members KILL 1
at 0 compaction 4 || wrong "no compaction"
start_standby 1
keeps_its_copy "after a compaction"

# Urd's history proves that it is back with its own data, even after a compaction.
end_members TERM 1 0
rm -r "$T/m0" "$T/m1"
alone 0
start_standby 1
eventually at 1 put key copied 2>/dev/null || wrong "no copy of Urd"
C=$((C + 10)) wait_for_newest_version
eventually prints 'ok: HashKV' 1 migrate finish --dry-run || wrong "the copy of Urd differs"
end_members TERM 0
mv "$T/m0" "$T/original"
alone 0
eventually prints 'restored or replaced' 1 doctor || wrong "$(at 1 doctor)"
end_members TERM 1 0
rm -r "$T/m0" && mv "$T/original" "$T/m0"
alone 0
eventually are_ready 0 && at 0 put key 3 && at 0 put key resumed && at 0 compaction 4 || wrong "Urd is not back"
start_standby 1
eventually prints resumed 1 get key || wrong "it does not resume: $(at 1 migrate status)"

end_members TERM 1
cp -a "$T/m1" "$T/m2"
for n in 1 2; do start_standby $n; done
eventually are_ready 1 2 && at 1 migrate finish && at 2 migrate abort || wrong "no switch"
prints 'corrupt cluster' 0 put key old || wrong "the copy has disarmed the alarms"
end_members TERM 1
owner=$("$(dirname "$URD")/urdutl" wal dump --data-dir "$T/m1" | grep -oP 'switch owner=\K\w+') || wrong "no owner in the log"
are_disowned() { [ "$(at 0 alarm list | grep -oP 'memberID:\K\d+' | xargs)" = "$((0x7377 << 48)) $((0x7377 << 48))" ]; }
are_disowned || wrong "a copy from the time of the switch would disarm the alarms"

# As after a crash just before the last step of the switch.
at 0 alarm disarm
for alarm in NOSPACE CORRUPT; do
    curl -fs "127.0.0.1:$C/v3/maintenance/alarm" \
        -d "{\"action\":1,\"alarm\":\"$alarm\",\"memberID\":\"$((0x7377 << 48 | (16#$owner & 0xffffff) << 24))\"}"
done
start_standby 1
eventually are_disowned || wrong "the leader does not complete the switch: $(at 0 alarm list)"
right

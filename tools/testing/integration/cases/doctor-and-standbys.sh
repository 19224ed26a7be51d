#!/bin/bash
# Two standbys follow one source. Only one can take over, and the other leaves the source read-only.
. "$(dirname "$0")/doctor-preamble.sh"
on() { ETCDCTL_ENDPOINTS=$(url "$1") "${@:2}"; }
alone 0
is_cured
for n in 1 2; do
    alone $n --migrate-from="$(url 0)" --migrate-from-cacert=ca.crt --migrate-from-user=root --migrate-from-password-file=password
    on $n is_cured
done

end_members KILL 0
on 1 finds 2 'that this one follows is unavailable'
alone 0
for n in 1 2; do on $n is_cured; done

on 1 urdctl migrate finish >finish1 2>&1 &
first=$!
on 2 urdctl migrate finish >finish2 2>&1
second=$?
new=1 other=2
wait $first
case $?$second in
00) wrong "both standbys have taken over" ;;
?0) new=2 other=1 ;;
0?) ;;
*) eventually on 1 urdctl migrate finish >finish1 2>&1 || wrong "$(cat finish1)" ;;
esac

on $other finds 2 'the source has switched to another cluster'
on $other urdctl migrate finish 2>&1 | grep -q 'switch to another cluster' || wrong "a second switch is not refused"
# Longer than a leader waits before it undoes a switch of its own.
sleep 18
urdctl put key old 2>&1 | grep -q 'corrupt cluster' || wrong "the other standby has disarmed the alarms"
on $other urdctl migrate abort || wrong "the abort fails"
urdctl put key old 2>&1 | grep -q 'corrupt cluster' || wrong "the abort has disarmed the alarms"
finds 2 'Leave the alarms raised'
on $new is_cured

urdctl alarm disarm
on $new finds 1 'The former source accepts writes'
end_members TERM 0
on $new is_cured
right

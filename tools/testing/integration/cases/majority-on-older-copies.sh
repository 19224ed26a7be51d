#!/usr/bin/env bash
# Two of three members are rolled back to older copies of their directories, and take other writes with the same indexes. The
# third one must stay apart with its data. A single member on an older copy must catch up, as after kubeadm's rollback.
# It must not be forced into a second cluster while the others run.
. "$(dirname "$0")/preamble.sh"
reads() { [ "$(at "$1" get owner --print-value-only 2>/dev/null)" = "$2" ]; }
put() { eventually at "$1" put owner "$2" >/dev/null 2>&1 || wrong "a put fails: $(last_words "$T/m$1.log")"; }
roll_back() { rm -r "$T/m$1" && cp -a "$T/copy$1" "$T/m$1"; }

start_members 012
put 0 first
end_members TERM 0 1 2
cp -a "$T/m1" "$T/copy1"
cp -a "$T/m2" "$T/copy2"
start_members 012
put 0 second
eventually reads 2 second || wrong "a member lags"

# A member whose three URLs are silent is slow to ask. That must not hide the majority.
run python3 -c 'import socket, time; silent = [socket.create_server(("127.0.0.1", port)) for port in (3001, 3002, 3003)]; time.sleep(300)'
eventually at 0 member add silent --learner --peer-urls "$(echo http://127.0.0.1:300{1,2,3} | tr ' ' ,)" >/dev/null 2>&1
eventually grep -qr --include=members 127.0.0.1:3003 "$T/m2" || wrong "the silent member is not recorded"
end_members TERM 2
start_members 2 --force-new-cluster
eventually logs 2 'a majority of this cluster runs' || wrong "it is not refused for the majority: $(last_words "$T/m2.log")"
wait "${pid_of[2]}" && wrong "a member is forced beside a majority"
silent=$(at 0 member list | awk -F ', ' '/127.0.0.1:3003/ { print $1 }')
eventually at 0 member remove "$silent" >/dev/null 2>&1 || wrong "the silent member is not removed"
roll_back 2
start_members 2
eventually reads 2 second || wrong "one older copy does not catch up: $(last_words "$T/m2.log")"

end_members KILL 1 2
end_members TERM 0
roll_back 1
roll_back 2
start_members 12
put 1 other
start_members 0
eventually logs 0 'have different entries' && eventually logs 1 'have different entries' ||
    wrong "the fork is not noticed: $(last_words "$T/m0.log")"
are_ready 0 && wrong "the member with the other entries is ready"
reads 1 other || wrong "the majority is disturbed"
end_members TERM 0 1 2
start_members 0 --force-new-cluster
eventually reads 0 second || wrong "the member has lost its data: $(last_words "$T/m0.log")"
right

#!/bin/bash
# A damaged member has no space for a snapshot. It asks for one less and less often, and is repaired once there is space.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
mkdir "$T/m0" && mount -t tmpfs -o size=200M none "$T/m0" || wrong "no volume"
trap 'umount --lazy "$T/m0"; cleanup' EXIT
start_members 012 --snapshot-count 5
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m0.log")"
head -c 1000000 /dev/urandom >"$T/value"
for n in $(seq 7); do eventually at 0 put "key$n" <"$T/value" >/dev/null || wrong "no put"; done
history() { find "$T/m0" -name '*.history' -size +1M | grep -m 1 .; }
eventually history >/dev/null || wrong "no checkpoint"
end_members TERM 0
truncate -s 4096 "$(history)"
fallocate -l $(($(df --output=avail -B1 "$T/m0" | tail -n 1) - 2000000)) "$T/m0/other"

start_members 0
failures() { cat "$T"/m[12].log | grep -c 'the snapshot was not installed'; }
has_failed() { [ "$(failures)" -gt 0 ]; }
eventually has_failed || wrong "it asks for no snapshot: $(last_words "$T/m0.log")"
sleep 10
[ "$(failures)" -le 8 ] || wrong "it has asked for $(failures) snapshots in 10 s"
rm "$T/m0/other"
eventually are_ready 0 || wrong "it is not repaired: $(last_words "$T/m0.log")"
right

#!/bin/bash
# Other files have filled a member's volume. It still records the disk of a new learner, and sends it the data.
[ -n "${OWN_MOUNTS:-}" ] || OWN_MOUNTS=1 exec unshare --mount bash "$0"
. "$(dirname "$0")/preamble.sh"
mkdir "$T/m0" && mount -t tmpfs -o size=200M none "$T/m0" || wrong "no volume"
trap 'umount --lazy "$T/m0"; cleanup' EXIT
THREE=${THREE%%,*} start_members 0
eventually at 0 put key value || wrong "no put: $(last_words "$T/m0.log")"
cat /dev/zero >"$T/m0/other" 2>/dev/null
eventually at 0 member add m1 --learner --peer-urls "http://127.0.0.1:$((P + 10))" || wrong "no member add"
THREE=${THREE%,*} start_members 1 --initial-cluster-state existing
has_data() { at 1 get key --consistency s | grep -q value; }
eventually has_data || wrong "the learner gets no data: $(last_words "$T/m1.log")"
logs 0 'cannot record the disk' && wrong "the learner's disk is not recorded"
right

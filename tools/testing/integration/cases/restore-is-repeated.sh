#!/bin/bash
# Two of three restored members fail at their first start, so the cluster has never had a leader. To the third, that looks like
# a quorum that has lost its disks. New directories in their place wait, and say that it must be stopped.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/preamble.sh"

restore() {
    local n
    for n; do
        rm -rf "$T/m$n" "$T/m$n.log"
        "$(dirname "$URD")/urdutl" snapshot restore "$T/backup" --name "m$n" --data-dir "$T/m$n" --initial-cluster "$THREE" \
            --initial-advertise-peer-urls "http://127.0.0.1:$((P + 10 * n))" >"$T/out" 2>&1 || wrong "no restore: $(last_words "$T/out")"
    done
}
have_ended() { ! kill -0 "${pid_of[1]}" && ! kill -0 "${pid_of[2]}"; } 2>/dev/null
has_value() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
waits() { logs "$1" 'this member waits.* stop m0 at'; }

serve "${FIRST[@]}"
eventually at 0 put key saved >/dev/null 2>&1 || wrong "no put"
eventually at 0 snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no backup"
stop

# A member opens its audit log after the bootstrap, and before it starts raft. Depending on timing, a member misses the
# result of the bootstrap, or that names only two directories. Such an attempt is repeated.
knows_all_directories() { logs 0 'opened the data' && grep -aq '"disks":{[^,}]*,[^,}]*,' "$T/m0/member/snap/urd/disk"; }
fail_first_starts() {
    restore 0 1 2
    start_members 0
    eventually logs 0 'asking the other members' || wrong "m0 does not start: $(last_words "$T/m0.log")"
    start_members 12 --audit-log "$T/backup/audit" "$LONG_TIMEOUT"
    WAIT_SECONDS=10 eventually have_ended && WAIT_SECONDS=3 eventually knows_all_directories && return
    end_members KILL 0 1 2
    false
}
WAIT_SECONDS=240 eventually fail_first_starts || wrong "the first member takes no part in the bootstrap: $(last_words "$T/m0.log")"

rm -r "$T/m1" "$T/m2" "$T/m1.log" "$T/m2.log"
start_members 12
for n in 1 2; do eventually waits $n || wrong "an empty directory does not wait: $(last_words "$T/m$n.log")"; done
end_members KILL 1 2
restore 1 2
start_members 12
for n in 1 2; do eventually waits $n || wrong "a restored directory does not wait: $(last_words "$T/m$n.log")"; done
! is_leader 0 || wrong "the first member leads"

end_members TERM 0
restore 0
start_members 0
for n in 0 1 2; do
    eventually has_value $n saved || wrong "m$n does not serve the backup: $(last_words "$T/m$n.log")"
done
right

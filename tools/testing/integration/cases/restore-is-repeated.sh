#!/bin/bash
# Two of three restored members fail at their first start, so the cluster has never had a leader. Their restore can be repeated.
# Empty directories are refused in their place, and so is another restore once the cluster has taken a write.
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
has_ended() { ! kill -0 "${pid_of[$1]}" 2>/dev/null; }
has_value() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
waits() { logs "$1" 'knows this member with a different data directory'; }

serve "${FIRST[@]}"
eventually at 0 put key saved >/dev/null 2>&1 || wrong "no put"
eventually at 0 snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no backup"
stop

# A member opens its audit log after the bootstrap, and before it starts raft. Depending on timing, the first member misses the
# result of the bootstrap, or that names only two directories. Such an attempt is repeated.
knows_all_directories() { logs 0 'opened the data' && grep -aq '"disks":{[^,}]*,[^,}]*,' "$T/m0/member/snap/urd/disk"; }
fail_first_starts() {
    local n
    restore 0 1 2
    start_members 12 --audit-log "$T/backup/audit" "$LONG_TIMEOUT"
    for n in 1 2; do eventually logs "$n" 'asking the other members' || wrong "m$n does not start: $(last_words "$T/m$n.log")"; done
    start_members 0
    for n in 1 2; do eventually has_ended "$n" || wrong "a first start does not fail: $(last_words "$T/m$n.log")"; done
    for n in $(seq 0 8); do
        knows_all_directories && return
        back_off "$n"
    done
    end_members KILL 0
    false
}
eventually fail_first_starts || wrong "the first member takes no part in the bootstrap: $(last_words "$T/m0.log")"

# To the first member, this looks like a quorum that has taken writes and lost its disks.
rm -r "$T/m1" "$T/m2" "$T/m1.log" "$T/m2.log"
start_members 12
for n in 1 2; do
    eventually has_ended $n || wrong "an empty directory is not refused: $(last_words "$T/m$n.log")"
    logs $n 'is empty' || wrong "an empty directory is refused with: $(last_words "$T/m$n.log")"
done

# The third member may still have writes, so one repeated restore does not suffice.
restore 1 2
start_members 1
eventually waits 1 || wrong "a member does not wait for the other restore: $(last_words "$T/m1.log")"
! is_leader 0 || wrong "two members elect a leader without the third"
start_members 2
for n in 0 1 2; do
    eventually has_value $n saved || wrong "m$n does not serve the backup: $(last_words "$T/m$n.log")"
done

eventually at 1 put key newer >/dev/null 2>&1 || wrong "the cluster takes no write"
eventually has_value 0 newer || wrong "the first member lacks the write"
end_members KILL 1 2
restore 1 2
start_members 1
eventually waits 1 || wrong "a restore is admitted after a write: $(last_words "$T/m1.log")"
[ "$(at 0 get key --consistency s --print-value-only)" = newer ] || wrong "the first member has lost its write"

# A quorum of restored members begins a timeline of its own, and leaves the log of the first member alone.
start_members 2
eventually logs 0 'different histories' || wrong "the restores join the former cluster: $(last_words "$T/m0.log")"
end_members KILL 0 1 2
start_members 0 --force-new-cluster
eventually has_value 0 newer || wrong "the first member has lost its write to the restores"
right

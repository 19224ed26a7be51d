#!/bin/bash
# A member that was down gets the entries that it has missed from the log, even if the others have restarted since.
# shellcheck disable=SC2317 # Some functions are called only through others, such as `eventually`.
. "$(dirname "$0")/preamble.sh"

put_random() { head -c 20000 /dev/urandom | at 0 put "$1" >/dev/null 2>&1; }
keys=0
# Puts N new keys. Together they stay below 4 MiB, because a log that costs more than a snapshot is not kept.
fill() {
    for _ in $(seq "$1"); do eventually put_random "key$((keys++))" || wrong "a put fails: $(last_words "$T/m0.log")"; done
}
up() {
    start_members "$1" --snapshot-count 5
    eventually are_ready 0 1 || wrong "no quorum: $(last_words "$T/m0.log")"
}
has_all_keys() { at 2 get key --prefix --count-only --write-out fields 2>/dev/null | grep -qx "\"Count\" : $keys"; }
has_equal_hashes() {
    local n
    for n in 0 1 2; do at "$n" endpoint hashkv 2>/dev/null | cut -d , -f 2-; done | uniq -c | grep -q '^ *3 '
}
catches_up() {
    eventually has_all_keys || wrong "$1: the member does not catch up: $(last_words "$T/m2.log")"
    ! logs 2 'receiving a snapshot' || wrong "$1: the member has received a snapshot"
    eventually has_equal_hashes || wrong "$1: the members differ"
}
has_spares() { compgen -G "$T/m0/member/wal/*.spare" && compgen -G "$T/m1/member/wal/*.spare"; } >/dev/null

up 012
fill 6
catches_up "at the start"

end_members TERM 2
fill 6
end_members TERM 1
end_members TERM 0
up 012
catches_up "after a planned shutdown"

# Each start begins a new segment, and the next checkpoint turns the earlier ones into spares.
end_members KILL 2
fill 6
end_members KILL 0 1
up 01
fill 6
eventually has_spares || wrong "the segments that a member needs are not kept after a restart"
end_members KILL 0 1
up 012
catches_up "across segments"

# This time the member is still down when the others have read their spares.
end_members KILL 2
for signal in TERM KILL TERM; do
    fill 6
    end_members $signal 0 1
    up 01
done
fill 6
start_members 2
catches_up "after three restarts without it"
right

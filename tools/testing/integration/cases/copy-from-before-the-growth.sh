#!/usr/bin/env bash
# A cluster grows from one member to three, and the first one is rolled back to a copy from when it was alone. The copy overtakes
# the others, and must still yield when it meets them. Both remedies must work.
. "$(dirname "$0")/preamble.sh"
peer_url() { echo "http://127.0.0.1:$((P + 10 * $1))"; }
reads() { [ "$(at "$1" get owner --consistency s --print-value-only 2>/dev/null)" = "$2" ]; }
put() { eventually at "$1" put owner "$2" >/dev/null 2>&1 || wrong "a put fails: $(last_words "$T/m$1.log")"; }
# Adds the member of the first argument through that of the second, and starts it.
join() {
    eventually at "$2" member add "m$1" --peer-urls "$(peer_url "$1")" >/dev/null 2>&1 || wrong "member $1 is not added"
    start_members "$1" --initial-cluster-state existing
    eventually are_ready "$1" || wrong "member $1 does not join: $(last_words "$T/m$1.log")"
}
export ETCD_STRICT_RECONFIG_CHECK=false

THREE=m0=$(peer_url 0)
start_members 0
put 0 old
end_members TERM 0
cp -a "$T/m0" "$T/copy"
start_members 0
for n in 1 2; do THREE+=,m$n=$(peer_url $n) && join $n 0; done
put 1 new
end_members TERM 0 1 2
rm -r "$T/m0" && mv "$T/copy" "$T/m0"
start_members 0
for _ in $(seq 25); do put 0 copy; done
run curl -sN "http://127.0.0.1:$C/v3/watch" -d '{"create_request":{"key":"YQ=="}}'
watcher=$pid
eventually grep -q created "$T/m.log" || wrong "no watch"

start_members 12
eventually is_in_state superseded 0 || wrong "the copy is not superseded: $(last_words "$T/m0.log")"
eventually eval '! kill -0 $watcher 2>/dev/null' || wrong "the copy keeps its watchers"
are_ready 0 || reads 0 copy && wrong "the copy serves"
eventually are_ready 1 2 && reads 1 new || wrong "the cluster is disturbed: $(last_words "$T/m1.log")"

# The cluster's data count.
end_members TERM 0
mv "$T/m0" "$T/copy"
eventually at 1 member remove "$(at 1 member list | awk -F ', ' '$3 == "m0" { print $1 }')" >/dev/null 2>&1
join 0 1
reads 0 new || wrong "the replaced member lacks the data"

# The copy's data count.
end_members KILL 0 1 2
rm -r "$T/m0" && mv "$T/copy" "$T/m0"
start_members 0 --force-new-cluster
eventually reads 0 copy || wrong "the copy's data are gone: $(last_words "$T/m0.log")"
right

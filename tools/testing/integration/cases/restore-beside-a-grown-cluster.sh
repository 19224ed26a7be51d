#!/bin/bash
# A restored cluster of three grows to five. Two initial members are restored again while the third is down, so only members that
# --initial-cluster omits still run. The two wait, and begin a cluster only once those have stopped.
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
has_value() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
waits() { logs "$1" "an earlier restore still runs.* stop .*m3 at http://127.0.0.1:$((P + 30))"; }

serve "${FIRST[@]}"
eventually at 0 put key saved >/dev/null 2>&1 || wrong "no put"
eventually at 0 snapshot save "$T/backup" >/dev/null 2>&1 || wrong "no backup"
stop
restore 0 1 2
start_members 012 --strict-reconfig-check=false
eventually are_ready 0 1 2 || wrong "the restored cluster does not start"
grown=$THREE
for n in 3 4; do
    url=http://127.0.0.1:$((P + 10 * n))
    eventually at 0 member add "m$n" --peer-urls "$url" >/dev/null 2>&1 || wrong "m$n is not added"
    grown+=,m$n=$url
    start_members $n --initial-cluster "$grown" --initial-cluster-state existing
    eventually are_ready $n || wrong "m$n does not join: $(last_words "$T/m$n.log")"
done
eventually at 4 put key newer >/dev/null 2>&1 || wrong "the grown cluster takes no write"

end_members KILL 0 1 2
restore 1 2
start_members 12
for n in 1 2; do eventually waits $n || wrong "m$n does not wait: $(last_words "$T/m$n.log")"; done
start_members 0
eventually has_value 3 newer || wrong "the grown cluster does not go on: $(last_words "$T/m3.log")"

end_members KILL 0 3 4
eventually has_value 1 saved || wrong "the restore does not replace the stopped cluster: $(last_words "$T/m1.log")"
right

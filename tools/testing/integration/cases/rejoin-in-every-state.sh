#!/usr/bin/env bash
# With --auto-rejoin: a cluster waits for all bootstrap peers; a member rejoins right after the first start, a second time while all
# others are down, and under kills; and a learner comes back as a learner.
. "$(dirname "$0")/preamble.sh"
flags=(--auto-rejoin --heartbeat-interval 50 --election-timeout 500)
has_voters() { [ "$(at 0 member list 2>/dev/null | grep -c 'started, m.*false$')" = 3 ] && are_ready 0 1 2; }
id_of() { at 0 member list | grep ", $1," | cut -d , -f 1; }

start_members 01 "${flags[@]}"
eventually logs 0 'needs all members.*m2 at .* is missing' || wrong "the log does not name the missing bootstrap peer"
are_ready 0 && wrong "two of three form a cluster"
start_members 2 "${flags[@]}"
eventually are_ready 0 1 2 || wrong "no cluster: $(last_words "$T/m2.log")"

first=$(id_of m2)
end_members KILL 2
rm -r "$T/m2"
start_members 2 "${flags[@]}"
eventually has_voters || wrong "no rejoin after the first start: $(last_words "$T/m2.log")"
[ "$(id_of m2)" != "$first" ] || wrong "the empty disk has the former id"

end_members KILL 2
end_members TERM 0 1
rm -r "$T/m2"
: >"$T/m2.log"
start_members 2 "${flags[@]}"
eventually logs 2 'is missing' || wrong "it does not wait for the others: $(last_words "$T/m2.log")"
start_members 01 "${flags[@]}"
for pause in 0.3 0.9 0.1 0.5 0.2 0.7; do
    sleep $pause
    end_members KILL 2
    start_members 2 "${flags[@]}"
done
eventually has_voters || wrong "no second rejoin: $(last_words "$T/m2.log")"

eventually at 0 member add m3 --learner --peer-urls "http://127.0.0.1:$((P + 30))" >/dev/null 2>&1 || wrong "no learner is added"
THREE=$THREE,m3=http://127.0.0.1:$((P + 30))
is_learner() { at 0 member list | grep -v "^$1," | grep -q ' started, m3,.*true$'; }
start_members 3 "${flags[@]}" --initial-cluster-state existing
eventually is_learner none || wrong "the learner does not start: $(last_words "$T/m3.log")"
first=$(id_of m3)
end_members KILL 3
rm -r "$T/m3"
start_members 3 "${flags[@]}" --initial-cluster-state existing
eventually is_learner "$first" || wrong "the learner does not come back as one: $(at 0 member list)"
right

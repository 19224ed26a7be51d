#!/usr/bin/env bash
# --force-new-cluster stays set after a recovery. It must act again only after a start without it.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
reads() { [ "$(at "$1" get account --print-value-only 2>/dev/null)" = "$2" ]; }
has_members() { [ "$(at 0 member list 2>/dev/null | wc -l)" = "$1" ]; }
THREE=m0=http://127.0.0.1:$P

start_members 0
eventually at 0 put account old >/dev/null 2>&1 || wrong "no member: $(last_words "$T/m0.log")"
end_members TERM 0
start_members 0 --force-new-cluster
for n in 1 2; do
    eventually at 0 member add "m$n" --peer-urls "http://127.0.0.1:$((P + 10 * n))" >/dev/null 2>&1 || wrong "no member is added"
    THREE=$THREE,m$n=http://127.0.0.1:$((P + 10 * n))
    start_members $n --initial-cluster-state existing
    eventually are_ready $n || wrong "member $n does not join: $(last_words "$T/m$n.log")"
done
end_members TERM 0
eventually at 1 put account new >/dev/null 2>&1 || wrong "the majority does not serve"
end_members KILL 1 2

start_members 0 --force-new-cluster
eventually logs 0 'ignoring --force-new-cluster' || wrong "the flag acts again: $(last_words "$T/m0.log")"
start_members 12
eventually reads 0 new && has_members 3 || wrong "the write is lost: $(last_words "$T/m0.log")"

end_members KILL 0 1 2
: >"$T/m0.log"
start_members 0
eventually logs 0 'opened the data' || wrong "it does not start without the flag: $(last_words "$T/m0.log")"
end_members KILL 0
start_members 0 --force-new-cluster
eventually reads 0 new && has_members 1 || wrong "a second recovery fails: $(last_words "$T/m0.log")"
right

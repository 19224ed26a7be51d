#!/usr/bin/env bash
# Two members lose their disks while the third is down, and form an empty cluster with the former ids. The third one must stay
# apart with its data, and both sides must say so. Then each of the two ways out must work.
. "$(dirname "$0")/preamble.sh"
has() { [ "$(at "$1" get "$2" --print-value-only 2>/dev/null)" = 1 ]; }
has_conflicts() { [ "$(metric "$1" urd_history_conflicts)" = "urd_history_conflicts $2" ]; }

start_members 012
eventually at 0 put old 1 >/dev/null 2>&1 || wrong "no cluster: $(last_words "$T/m0.log")"
old=$(metric 0 urd_history)
eventually are_ready 1 && [ "$(metric 1 urd_history)" = "$old" ] || wrong "the bootstrap peers have different histories"
end_members TERM 0
end_members KILL 1 2
rm -r "$T"/m[12]
start_members 12 --bootstrap-with majority --enable-console --snapshot-count 5 --snapshot-catchup-entries 1
eventually at 1 put new 1 >/dev/null 2>&1 || wrong "two of three form no cluster: $(last_words "$T/m1.log")"
for n in $(seq 10); do at 1 put "other-$n" 1 >/dev/null; done
[ "$(metric 1 urd_history)" != "$old" ] || wrong "the empty cluster has the former history"

start_members 0 --enable-console
eventually has_conflicts 0 2 && eventually has_conflicts 1 1 || wrong "the metrics show no conflict: $(last_words "$T/m0.log")"
for n in 0 1; do
    logs $n '"error".*different histories.*replace that member.*--force-new-cluster' || wrong "member $n does not log the ways out"
    shows() { curl -sm 3 "http://127.0.0.1:$((C + 10 * n))/console/status" | grep -q 'different histories'; }
    eventually shows || wrong "the console of member $n does not show the conflict"
done
are_ready 0 && wrong "the odd member is ready"
at 0 get old --consistency s >/dev/null 2>&1 && wrong "the odd member serves its keys"
curl -sm 3 "http://127.0.0.1:$C/v3/kv/range" -d '{"key":"b2xk","serializable":true}' | grep -q kvs && wrong "its gateway serves its keys"
at 1 scrub >"$T/out" 2>&1 && wrong "a scrub ignores the conflict"
grep -q 'refuses other members' "$T/out" || wrong "the scrub says: $(last_words "$T/out")"
are_ready 1 2 || wrong "the majority is disturbed"
end_members TERM 0
cp -a "$T/m0" "$T/kept"

# The data of the majority count.
rm -r "$T/m0"
start_members 0
eventually has 0 new || wrong "the emptied member does not join: $(last_words "$T/m0.log")"
eventually has_conflicts 1 0 || wrong "the conflict stays in the metrics"

# The data of the odd member count. The others stop serving, but are not told that they were removed.
end_members KILL 0
rm -r "$T/m0" && mv "$T/kept" "$T/m0"
start_members 0 --force-new-cluster
eventually has 0 old || wrong "the old data are gone: $(last_words "$T/m0.log")"
forced=$(metric 0 urd_history)
[ "${forced%,*}" = "${old%,*}" ] && [ "$forced" != "$old" ] || wrong "no new timeline of the same origin: $old, $forced"
eventually is_in_state superseded 1 2 && are_ready 0 || wrong "the other cluster goes on beside it"
right

#!/bin/bash
# `urdctl scrub --cluster` succeeds only if it has reached every member, learners too, and all agree.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
export ETCDCTL_COMMAND_TIMEOUT=30s
ctl() { urdctl "$@" >"$T/out" 2>&1; }
scrub_is() {
    ctl scrub --cluster "${@:3}"
    [ $? = "$1" ] && grep -q "$2" "$T/out" || wrong "not exit code $1 with '$2': $(cat "$T/out")"
}
TWO=${THREE%,*}
one_of_three 1 --initial-cluster "$TWO" --bcrypt-cost 4
one_of_three 0 --initial-cluster "$TWO" --bcrypt-cost 4
healthy && C=$((C + 10)) healthy || wrong "no cluster: $(last_words "$T/m0.log")"
export ETCDCTL_USER=root:sesame
ctl auth enable --create-root && ctl put a 1 && ctl put a 2 && ctl compact 3 --physical || wrong "no data: $(cat "$T/out")"
eventually ctl member add m2 --learner --peer-urls "http://127.0.0.1:$((P + 20))" || wrong "no learner: $(cat "$T/out")"
scrub_is 1 'it has never started'

# Unlike the voters, the learner has no hash saved from the compaction.
one_of_three 2 --initial-cluster-state existing
eventually curl -so /dev/null "http://127.0.0.1:$((C + 20))/version" || wrong "the learner does not start: $(last_words "$T/m2.log")"
eventually eval 'ctl member list && grep -q "started, m2" "$T/out"' || wrong "the learner is not listed"
scrub_is 0 '3 members agree'
ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 20)) ETCDCTL_USER= ctl scrub && wrong "a guest scrubs the learner"

stop
scrub_is 1 "cannot scrub http://127.0.0.1:$((C + 20))" --dial-timeout 1s

# The learner names the address of another member.
one_of_three 2 --advertise-client-urls "http://127.0.0.1:$C"
eventually eval 'ctl member list && grep -q "m2.*:$C," "$T/out"' || wrong "the learner has not published its URL"
scrub_is 1 'responds there, not member'
stop
right

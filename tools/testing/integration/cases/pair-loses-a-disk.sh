#!/bin/bash
# One of two initial members fails at its first start, and begins again empty. Later it loses its disk, which takes the quorum
# along. The remedy in its refusal works.
. "$(dirname "$0")/preamble.sh"
THREE=${THREE%,*}
start_members 0
start_members 1 --auth-token "jwt,pub-key=$T/missing,priv-key=$T/missing,sign-method=RS256"
! wait "$pid" || wrong "the first start does not fail"
rm -r "$T/m1"
start_members 1
eventually at 1 put key value >/dev/null 2>&1 || wrong "a member that never ran is refused: $(last_words "$T/m1.log")"

end_members KILL 1
rm -r "$T/m1"
start_members 1
eventually logs 1 'already been bootstrapped.*once with --force-new-cluster' || wrong "no remedy: $(last_words "$T/m1.log")"
end_members TERM 0
start_members 0 --force-new-cluster
eventually at 0 member add m1 --peer-urls "http://127.0.0.1:$((P + 10))" >/dev/null 2>&1 || wrong "the member cannot be added"
start_members 1 --initial-cluster-state existing
eventually are_ready 0 1 && [ "$(at 1 get key --print-value-only)" = value ] || wrong "the remedy fails: $(last_words "$T/m1.log")"
right

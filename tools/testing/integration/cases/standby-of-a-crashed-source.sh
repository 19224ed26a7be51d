#!/bin/bash
# The source is killed before it has recorded the commit of its last write, and is then forced. A standby that has this write goes on.
# shellcheck disable=SC2015,SC2317 # `wrong` applies if either step fails, and `eventually` calls functions.
. "$(dirname "$0")/preamble.sh"
has_copied() { [ "$(at 2 get key --consistency s --print-value-only 2>/dev/null)" = "$1" ]; }
put() { eventually at 0 put key "$1" >/dev/null 2>&1 && eventually has_copied "$1" || wrong "$1 is not copied: $(at 2 migrate status)"; }
THREE=m0=http://127.0.0.1:$P,m1=http://127.0.0.1:$((P + 10))
start_members 01
eventually are_ready 0 1 || wrong "no source: $(last_words "$T/m0.log")"
one_of_three 2 --initial-cluster "m2=http://127.0.0.1:$((P + 20))" --migrate-from "http://127.0.0.1:$C"
put one
C=$((C + 20)) wait_for_newest_version
put two
end_members KILL 0 1
start_members 0 --force-new-cluster
put three
right

#!/bin/bash
# One member advertises a client URL at which nothing listens, and then all of them do.
. "$(dirname "$0")/doctor-preamble.sh"
PATIENT=--election-timeout=3000
dead_url() { echo "https://127.0.0.1:$((C + 10 * $1 + 5))"; }
up 01
up 2 --advertise-client-urls="$(dead_url 2)"
finds 1 '\[endpoint\] Some advertised client URLs do not work' "m2 advertises $(dead_url 2)"
grep 'm[01] advertises' report && wrong "a working URL is reported"
restart 2
is_cured
grep 'advertised client URL' report && wrong "a working URL is reported"

# A client behind a port forward sees the same.
end_members TERM 0 1 2
for n in 0 1 2; do up $n --advertise-client-urls="$(dead_url $n)"; done
finds 0 'Note: No advertised client URL works'
right

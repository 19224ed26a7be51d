#!/usr/bin/env bash
# A cluster has grown from one member to two. The first starts without its volume, and with flags that name only itself.
. "$(dirname "$0")/preamble.sh"
first=m0=http://127.0.0.1:$P

THREE=$first start_members 0
eventually at 0 member add m1 --peer-urls "http://127.0.0.1:$((P + 10))" >/dev/null 2>&1 || wrong "no member is added"
THREE=$first,m1=http://127.0.0.1:$((P + 10)) start_members 1 --initial-cluster-state existing
eventually at 1 put account 1000 >/dev/null 2>&1 || wrong "the second member does not join: $(last_words "$T/m1.log")"
end_members KILL 0
mv "$T/m0" "$T/volume"
THREE=$first start_members 0
eventually logs 0 'already been bootstrapped' || wrong "it begins an empty cluster: $(last_words "$T/m0.log")"
right

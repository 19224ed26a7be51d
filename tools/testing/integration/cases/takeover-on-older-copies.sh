#!/bin/bash
# After a takeover, two members go back to etcd on copies from before it, and are taken over again. The third has another history.
# It stays apart, and they keep serving.
. "$(dirname "$0")/preamble.sh"
start_etcd() { URD=${ETCD:-etcd} start_members "$1"; }
put() { eventually at 0 put key "$1" >/dev/null 2>&1 || wrong "no put of '$1': $(last_words "$T/m0.log")"; }
has() { [ "$(at "$1" get key --print-value-only 2>/dev/null)" = "$2" ]; }
start_etcd 012 && put first && eventually has 1 first && eventually has 2 first || wrong "etcd does not serve"
end_members KILL 0 1 2
mkdir "$T/copies" && cp -a "$T"/m[01] "$T/copies"

start_members 012 && wait_for_newest_version
for n in {1..20}; do put undone$n; done
eventually has 2 undone20 || wrong "no takeover: $(last_words "$T/m2.log")"
end_members TERM 2 1 0

rm -r "$T"/m[01] && mv "$T"/copies/* "$T"
start_etcd 01 && put other && end_members KILL 0 1
start_members 01
for n in {1..40}; do put other$n; done
eventually eval 'curl -sm 5 127.0.0.1:$C/metrics | grep "^urd_history{" >/dev/null' || wrong "their log gets no id"
start_members 2
eventually logs 2 'different histories' || wrong "the fork is not found: $(last_words "$T/m2.log")"
put last && has 1 last || wrong "the majority does not serve"
are_ready 2 && wrong "the forked member serves"
right

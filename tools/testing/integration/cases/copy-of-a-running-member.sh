#!/bin/bash
# kubeadm copies the data directory of a running member. Such a copy starts with all that was written before it began, whichever
# directory is copied first. A copy that lacks a file says that it is incomplete.
. "$(dirname "$0")/preamble.sh"
put() { for n in $(seq "$2"); do etcdctl put "$1" "$n" >/dev/null || wrong "a put fails"; done; }
checkpoint() { etcdctl defrag >/dev/null || wrong "no checkpoint"; }
copy() { mkdir -p "$T/$1/member" && cp -r "$T/data/member/$2" "$T/$1/member" || wrong "cp fails"; }
has_recorded() { ! cmp -s "$T/data/member/snap/urd/log-end" "$T/snap-first/member/snap/urd/log-end"; }
is_prepared() { [ "$(ls "$T/data/member/wal" | grep -cE "segment|fill")" = 2 ]; }

serve "${FIRST[@]}"
put before 3
checkpoint
eventually is_prepared || wrong "the log has no second segment"
copy snap-first snap
for name in wal-first wal-before-a-checkpoint; do copy $name wal; done
put during 3
eventually has_recorded || wrong "log-end does not change"
copy wal-first snap
checkpoint
copy wal-before-a-checkpoint snap
copy snap-first wal
stop

cp -r "$T/wal-first" "$T/without-log" && rm "$T"/without-log/member/wal/*1.segment
cp -r "$T/wal-first" "$T/without-history" && rm "$T"/without-history/member/snap/urd/tree/*.history
for name in snap-first wal-first wal-before-a-checkpoint; do
    "${URD%/*}/urdutl" check --data-dir "$T/$name" >"$T/out" 2>&1 || wrong "$name: urdutl check: $(last_words "$T/out")"
    for _ in 1 2; do
        serve --data-dir "$T/$name"
        [ "$(etcdctl get before --print-value-only)" = 3 ] || wrong "$name lacks a write"
        put after 1
        stop
    done
done
for name in without-log without-history; do
    member --data-dir "$T/$name"
    healthy && wrong "$name serves"
    last_words | grep -q "the copy is incomplete" || wrong "$name: $(last_words)"
done

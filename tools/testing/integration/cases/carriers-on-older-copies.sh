#!/bin/bash
# After a takeover, two carriers are put back on copies from before it. The third stops for good instead of following them, and keeps
# its data. Once it is forced, it must not revert, because etcd would get that flag too.
. "$(dirname "$0")/preamble.sh"
carry() { start_members "$1" --carried-etcd "$(command -v "${ETCD:-etcd}")" "${@:2}"; }
ctl() { "${URD%/*}/urdctl" "$@" >"$T/out" 2>&1; }
has_write() { [ "$(at 2 get key --print-value-only 2>/dev/null)" = later ]; }
has_ended() { ! kill -0 "${pid_of[2]}" 2>/dev/null; }
carry 012
eventually ctl takeover status || wrong "the carriers are not ready: $(cat "$T/out")"
end_members TERM 0 1
mkdir "$T/copies" && cp -a "$T"/m[01] "$T/copies"
carry 01
eventually ctl takeover && eventually ctl put key later && eventually has_write || wrong "no takeover: $(cat "$T/out")"

end_members TERM 0 1 2
rm -r "$T"/m[01] && mv "$T"/copies/* "$T"
carry 01
eventually ctl put key other || wrong "the copies do not serve"
for start in carry carry start_members; do
    : >"$T/m2.log" && $start 2
    eventually has_ended && logs 2 'have started on copies' ||
        wrong "$start is not refused: $(last_words "$T/m2.log")"
done

end_members TERM 0 1
carry 2 --force-new-cluster
eventually has_write || wrong "the remedy fails: $(last_words "$T/m2.log")"
refuses_revert() { ! at 2 takeover revert >"$T/out" 2>&1 && grep -q 'without --force-new-cluster' "$T/out"; }
eventually refuses_revert || wrong "a forced member may revert: $(cat "$T/out")"
right

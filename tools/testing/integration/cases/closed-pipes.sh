#!/bin/bash
# The reader of a program's output has gone, as after `| head`. No program complains or panics, and none stops a change halfway.
. "$(dirname "$0")/preamble.sh"
PATH=${URD%/*}:$PATH
# Descriptor 5 is a pipe without a reader.
mkfifo "$T/pipe"
exec 4<>"$T/pipe" 5>"$T/pipe" 4<&-
# Runs a program with a closed standard output. It must end with the exit code $1, and without a message.
quiet() {
    "${@:2}" >&5 2>"$T/said"
    local code=$?
    [[ $code = "$1" && ! -s $T/said ]] || wrong "${*:2} ends with $code: $(head -n 2 "$T/said")"
}
keys() { urdctl get --prefix "$1" --keys-only | grep -c .; }

for program in urd urdctl urdutl benchmark; do quiet 0 $program --help; done
quiet 0 urd --version
quiet 0 urd completion bash
quiet 0 urdctl --api 2 --version
urd --no-such-flag 2>&5
[ $? = 2 ] || wrong "a closed standard error changes the exit code of urd"
urdctl get 2>&5
[ $? = 128 ] || wrong "a closed standard error changes the exit code of urdctl"

serve --archive-dir "$T/archive" --archive-interval 100ms
eventually urdutl archive list "$T/archive" >/dev/null 2>&1 || wrong "there is no archive"
for round in 1 2 3 4; do
    { echo; seq -f "put /app/$round/%g value" 100; echo; echo; } | urdctl txn >/dev/null || wrong "a transaction fails"
done
urdctl put /app/leased 1 --lease "$(urdctl lease grant 600 | cut -d ' ' -f 2)" >/dev/null
urdctl del --prefix /app/ >/dev/null
quiet 0 urdctl revert --prefix /app/ --to-revision 5 --yes
[ "$(keys /app/)" = 400 ] || wrong "a revert has stopped"
# This revert reports a skipped key on standard error.
urdctl lease revoke "$(urdctl lease list | tail -n 1)" >/dev/null
urdctl del --prefix /app/ >/dev/null
urdctl revert --prefix /app/ --to-revision 6 --yes >&5 2>&5
[[ $? = 1 && $(keys /app/) = 400 ]] || wrong "a closed standard error stops a revert"
quiet 1 urdctl get --prefix /app/
quiet 0 urdctl defrag
quiet 0 benchmark --endpoints "$ETCDCTL_ENDPOINTS" put --total 10
stop

quiet 2 urdutl archive log "$T/archive"
quiet 2 urdutl tree dump --data-dir "$T/data"
quiet 0 urdutl check --data-dir "$T/data"
right

#!/bin/bash
# Scripts for etcdctl leave out the host, quote endpoints, pass no dial timeout, and send passwords through a pipe.
. "$(dirname "$0")/preamble.sh"
PATH=${URD%/*}:$PATH
unset ETCDCTL_ENDPOINTS
ctl() { timeout 60 urdctl --command-timeout 30s "$@" >"$T/out" 2>&1 || wrong "$* fails: $(last_words "$T/out")"; }

serve --bcrypt-cost 4
ctl --endpoints ":$C" put a 1
ctl --endpoints "\"http://127.0.0.1:$C\",\"127.0.0.1:$C\"" endpoint health
ctl --endpoints "localhost:$C" --dial-timeout 0s get a

# The pipe stays open, like a terminal.
mkfifo "$T/in" && exec 3<>"$T/in"
printf 'first\nfirst\n' >&3 && ctl user add root <"$T/in"
echo second one >&3 && ctl user passwd root --interactive=false <"$T/in"
ctl auth enable
ctl --user 'root:second one' put a 2

ctl completion bash
grep -q 'compgen -W "CREATE KEY MODIFY' "$T/out" || wrong "completion lacks the values of --sort-by"
right

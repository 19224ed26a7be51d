#!/bin/bash
# Of members that enable authentication at once, one succeeds. They enable it again if a member without the flag disables it.
. "$(dirname "$0")/preamble.sh"
PATH=$(dirname "$URD"):$PATH
at() { ETCDCTL_ENDPOINTS=127.0.0.1:$((C + 10 * $1)) urdctl --command-timeout 30s "${@:2}" >"$T/out" 2>&1; }
for n in 0 1; do
    echo "password-$n" >"$T/password-$n"
    one_of_three $n --bcrypt-cost 4 --initial-root-password-file "$T/password-$n"
done
one_of_three 2
for n in 0 1 2; do C=$((C + 10 * n)) healthy || wrong "no cluster: $(last_words "$T/m$n.log")"; done
passwords() { for n in 0 1; do at 2 --user "root:password-$n" user list && echo "password-$n"; done; }
password=$(passwords)
[[ $password = password-[01] ]] || wrong "root's passwords are: $password"
at 2 --user "root:$password" auth status && grep -q 'AuthRevision: 4' "$T/out" || wrong "root was made twice: $(cat "$T/out")"

at 2 --user "root:$password" auth disable || wrong "a member without the flag refuses: $(cat "$T/out")"
for n in 0 1; do at $n get a && wrong "member $n serves a guest"; done
is_enabled() { ! at 2 get a && grep -q 'user name is empty' "$T/out"; }
eventually is_enabled || wrong "authentication stays disabled"
right

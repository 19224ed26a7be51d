#!/bin/bash
# A removed member exits with 0, as etcd's does. After any other code, Restart=on-failure starts it again and again.
. "$(dirname "$0")/preamble.sh"
pair
id=$(etcdctl member list | awk -F ', ' '$3 == "b" { print $1 }')
# etcd refuses the removal until both members have been connected for some seconds.
removed=
for _ in $(seq 100); do
    etcdctl member remove "$id" >/dev/null 2>"$T/err" && removed=yes && break
    sleep 0.1
done
[ -n "$removed" ] || wrong "it cannot be removed: $(last_words "$T/err")"
for _ in $(seq 150); do
    kill -0 "$other" 2>/dev/null || break
    sleep 0.1
done
kill -0 "$other" 2>/dev/null && wrong "it still runs after 15 s"
wait "$other" || wrong "it ends with $?"

#!/bin/bash
# timeout(1) sends SIGTERM twice, which is one request to stop. A later signal ends a stop that hangs.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}"
# Both signals wait for the process, so the second one arrives before the stop has ended.
kill -STOP "$pid"
kill -TERM "$pid"
kill -INT "$pid"
kill -CONT "$pid"
wait "$pid" || wrong "two signals end it with $?: $(last_words)"
last_words | grep -q '"stopped"' || wrong "no orderly stop: $(last_words)"

# A request whose body never comes keeps the stop waiting for some seconds.
serve "${FIRST[@]}"
exec 3<>"/dev/tcp/127.0.0.1/$C"
printf 'GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n' >&3
read -r _ <&3
printf 'POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{' >&3
healthy
while kill "$pid" 2>/dev/null; do sleep 0.1; done
wait "$pid"
[ $? = 1 ] || wrong "later signals do not end it: $(last_words)"

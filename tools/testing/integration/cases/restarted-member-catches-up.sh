#!/usr/bin/env bash
# A restarted member is alive at once, but holds its clients until it has the writes and the users that it has missed.
. "$(dirname "$0")/preamble.sh"
URL=http://127.0.0.1:$((C + 20))

start_members 012 --bcrypt-cost 4
eventually at 2 put a secret >/dev/null 2>&1 || wrong "no cluster: $(last_words "$T/m2.log")"
end_members TERM 2
put_bulk() { head -c 750000 /dev/urandom | base64 -w0 | at 0 put bulk >/dev/null 2>&1; }
for _ in 1 2 3 4 5; do eventually put_bulk || wrong "a put fails"; done
enable_auth() { at 0 user add root:password; at 0 auth enable || at 0 get a 2>&1 | grep -q 'user name is empty'; }
eventually enable_auth >/dev/null 2>&1 || wrong "authentication is not enabled"

kill -STOP "${pid_of[0]}" "${pid_of[1]}"
start_members 2
eventually is_in_state awaiting_leader 2 || wrong "it does not wait: $(last_words "$T/m2.log")"
curl -sm 90 "$URL/v3/kv/range" -d '{"key":"YQ==","serializable":true}' >"$T/answer" &
client=$!
for probe in livez 'health?exclude=NOSPACE&serializable=true'; do
    curl -fsm 30 "$URL/$probe" >/dev/null || wrong "/$probe fails at the client port"
done
are_ready 2 && wrong "it is ready without a leader"
kill -CONT "${pid_of[0]}" "${pid_of[1]}"
wait $client && grep -q 'user name is empty' "$T/answer" || wrong "a client without a password gets: $(cat "$T/answer")"
is_in_state serving 2 || wrong "the metrics do not show that it serves"
right

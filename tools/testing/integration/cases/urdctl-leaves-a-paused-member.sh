#!/bin/bash
# The first endpoint hangs. urdctl renews the lease of its lock at the next one, and repeats a read of the v2 API there.
# Without another endpoint, it ends when its lease may have expired.
. "$(dirname "$0")/preamble.sh"
unset ETCDCTL_ENDPOINTS
urdctl=$(dirname "$URD")/urdctl
serve --enable-v2
run "$URD" gateway start --endpoints "127.0.0.1:$C" --listen-addr 127.0.0.1:2479
first=$pid both=http://127.0.0.1:2479,http://127.0.0.1:$C
eventually curl -sfm 5 -X PUT http://127.0.0.1:2479/v2/keys/a -d value=1 >/dev/null || wrong "no gateway: $(last_words)"
run "$urdctl" --endpoints 127.0.0.1:2479 --keepalive-time 1h --command-timeout 1h lock --ttl 15 alone
eventually grep -q ^alone/ "$T/m.log" || wrong "no lock: $(last_words)"
run "$urdctl" --endpoints $both --keepalive-time 1h lock --ttl 15 job
# The server has the key before urdctl holds the lock, which takes two more requests.
eventually grep -q ^job/ "$T/m.log" || wrong "no lock: $(last_words)"
kill -STOP "$first"
sleep 17
"$urdctl" --command-timeout 30s get --prefix job/ | grep -q job/ || wrong "the lock is lost: $(last_words)"
eventually grep -q "session expired" "$T/m.log" || wrong "the loss of a lock is not reported"
[ "$(ETCDCTL_API=2 "$urdctl" --endpoints $both --total-timeout 30s get a 2>&1)" = 1 ] || wrong "the v2 read fails"

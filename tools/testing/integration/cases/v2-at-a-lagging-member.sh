#!/bin/bash
# A member is paused while authentication is enabled. A guest's write of v2 that waits at this member must not be applied.
. "$(dirname "$0")/preamble.sh"
all=(--bcrypt-cost 4 --initial-cluster "m=http://127.0.0.1:$P,b=http://127.0.0.1:2480,c=http://127.0.0.1:2580")
for member in b:24 c:25; do
    name=${member%:*} at=http://127.0.0.1:${member#*:}
    run "$URD" --name $name --data-dir "$T/$name" --listen-client-urls "${at}79" --advertise-client-urls "${at}79" \
        --listen-peer-urls "${at}80" --initial-advertise-peer-urls "${at}80" "${all[@]}"
done
paused=$pid
serve --initial-advertise-peer-urls "http://127.0.0.1:$P" "${all[@]}"
# Repeats a command while the cluster starts or elects.
patiently() {
    local end=$((SECONDS + 40))
    until "$@" >"$T/out" 2>&1; do
        [ $SECONDS -lt $end ] || wrong "$*: $(cat "$T/out")"
        sleep 0.1
    done
}
has_root() { etcdctl user add root:secret; etcdctl user grant-role root root; }
patiently has_root
ETCDCTL_ENDPOINTS=127.0.0.1:2579 patiently etcdctl user get root
kill -STOP $paused
patiently etcdctl --user root:secret auth enable
exec 3<>/dev/tcp/127.0.0.1/2579
printf 'PUT /v2/keys/guest?value=1 HTTP/1.1\r\nHost: c\r\nContent-Length: 0\r\n\r\n' >&3
kill -CONT $paused
read -rt 30 _ status _ <&3
# 500: the member has not found the leader in time.
[ "$status" = 401 ] || [ "$status" = 500 ] || wrong "the guest's write has the status '$status'"
patiently curl -fsu root:secret "http://127.0.0.1:$C/v2/keys/?quorum=true"
! grep -q guest "$T/out" || wrong "the guest's write is applied"

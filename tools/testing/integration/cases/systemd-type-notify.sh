#!/bin/bash
# Debian's etcd.service has Type=notify: systemd waits for READY=1 on $NOTIFY_SOCKET, and kills the service after 90
# seconds without it.
. "$(dirname "$0")/preamble.sh"
python3 - "$T/notify" >"$T/said" <<'PY' &
import socket, sys
s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
s.bind(sys.argv[1])
s.settimeout(90)
while b"READY=1" not in (said := s.recv(4096)).splitlines():
    pass
print(said.decode())
PY
listener=$!
pids+=("$listener")
until [ -S "$T/notify" ]; do sleep 0.05; done
NOTIFY_SOCKET=$T/notify serve "${FIRST[@]}"
wait $listener || wrong "it serves and does not say READY=1"

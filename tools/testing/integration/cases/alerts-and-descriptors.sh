#!/bin/bash
# Clients hold over 80% of the file descriptors of a member, and then more than it accepts.
. "$(dirname "$0")/doctor-preamble.sh"
PATIENT=--election-timeout=3000
up 02
up 1 --listen-client-urls="$(url 1),http://127.0.0.1:$((C + 15))"
is_cured
# At this limit, the member stops accepting clients at 850 descriptors.
prlimit --pid "${pid_of[1]}" --nofile=1000:1000 || wrong "the limit cannot be set"
# Holds connections for at most 150 seconds, and replaces those that the member closes for being idle.
hold() {
    run python3 -c '
import select, socket, sys, time
port, count = map(int, sys.argv[1:])
held, poll, end = {}, select.poll(), time.monotonic() + 150
while time.monotonic() < end:
    while len(held) < count:
        connection = socket.create_connection(("127.0.0.1", port))
        connection.sendall(b"GET /version HTTP/1.1\r\nHost: m1\r\n\r\n")
        held[connection.fileno()] = connection
        poll.register(connection, select.POLLRDHUP)
    time.sleep(0.2)
    for descriptor, _ in poll.poll(0):
        poll.unregister(descriptor)
        held.pop(descriptor).close()
' $((C + 15)) "$1"
    holders+=("$pid")
}
holders=()
open=("/proc/${pid_of[1]}/fd/"*)
hold $((825 - ${#open[@]}))
raises UrdFewDescriptorsLeft connections 'm1 uses 8[0-9]* of its 1000 file descriptors'
hold 100
raises UrdFewDescriptorsLeft connections 'm1 accepts no new connections, because it uses'
kill "${holders[@]}"
is_cured
is_silent UrdFewDescriptorsLeft
right

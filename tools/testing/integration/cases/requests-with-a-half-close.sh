#!/bin/bash
# A script sends an HTTP request and closes its sending side, as `nc -N` does. It gets the whole response. However, a client that
# leaves while it waits for a lock gives up its place in the queue.
. "$(dirname "$0")/preamble.sh"
ask() {
    python3 - "$C" "$@" <<'END'
import socket, sys
port, request, body = sys.argv[1], sys.argv[2], "".join(sys.argv[3:])
client = socket.create_connection(("127.0.0.1", int(port)), 30)
client.sendall(f"{request} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode(), socket.MSG_MORE)
client.shutdown(socket.SHUT_WR)
print(client.makefile().read())
END
}
expect() { [[ $(ask "${@:2}") == *"$1"* ]] || wrong "on $io, $2 gets no response with $1"; }
has_lock_keys() { [ "$(at 0 get --prefix k/ --keys-only | grep -c .)" = "$1" ]; }
lock() { exec curl -sm 100 "http://127.0.0.1:$C/v3/lock/lock" -d '{"name":"aw=="}'; }

for io in auto epoll; do
    serve --io $io --enable-v2
    expect etcdserver 'GET /version'
    expect '"health":"true"' 'GET /health'
    expect etcd_server_has_leader 'GET /metrics'
    expect revision 'POST /v3/kv/put' '{"key":"YQ==","value":"Yg=="}'
    expect '"Yg=="' 'POST /v3/kv/range' '{"key":"YQ=="}'
    expect '"result"' 'POST /v3/lease/keepalive' '{"ID":1}'
    expect '"action":"get"' 'GET /v2/keys/'

    (lock) >/dev/null || wrong "no lock"
    lock >/dev/null &
    waiter=$!
    eventually has_lock_keys 2 || wrong "the second client does not wait"
    kill $waiter
    eventually has_lock_keys 1 || wrong "on $io, a client that has left still waits for the lock"
    stop
    rm -r "$T/data"
done
right

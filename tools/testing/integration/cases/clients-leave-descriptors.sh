#!/bin/bash
# More clients connect than the member may open files. It still writes checkpoints, responds to probes, and serves again later.
. "$(dirname "$0")/preamble.sh"
run prlimit --nofile=400:400 "$URD" --data-dir "$T/data" "${URLS[@]}" --listen-metrics-urls "http://127.0.0.1:$((C + 2))" --snapshot-count 5
healthy || wrong "it does not start: $(last_words)"
python3 - $C <<'END' || wrong "the member fails beside the clients: $(last_words)"
import http.client, select, socket, sys, urllib.request
port = int(sys.argv[1])
writer = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
def put():
    writer.request("POST", "/v3/kv/put", '{"key": "YQ=="}')
    response = writer.getresponse()
    assert response.status == 200, response.read()
    response.read()
put()
held = [socket.create_connection(("127.0.0.1", port), timeout=30) for _ in range(420)]
held[-1].sendall(b"GET /version HTTP/1.0\r\n\r\n")
for _ in range(50):
    put()
urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port + 2}/readyz", timeout=30)
assert not select.select(held[-1:], [], [], 1)[0], "the last connection waits"
for connection in held[:-1]:
    connection.close()
assert b" 200 " in held[-1].recv(100), "it is served once others have closed"

# This time nobody closes, so the member closes the connections that have been idle the longest.
held = [socket.create_connection(("127.0.0.1", port), timeout=30) for _ in range(420)]
held[-1].sendall(b"GET /version HTTP/1.0\r\n\r\n")
for _ in range(120):
    put()
    if select.select(held[-1:], [], [], 1)[0]:
        break
assert b" 200 " in held[-1].recv(100), "idle connections make room"
put()
END
grep -q "few file descriptors are left" "$T/m.log" || wrong "the log does not say why connections wait"
healthy || wrong "it does not serve afterwards: $(last_words)"
right

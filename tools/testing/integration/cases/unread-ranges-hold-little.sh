#!/bin/bash
# A client leaves more large responses unread than the memory limit could hold. None of them is reset, and a small read on the same
# connection is answered.
. "$(dirname "$0")/preamble.sh"
member --shards 1 --memory-limit 128MiB
healthy || wrong "it does not start: $(last_words)"
python3 - $C <<'END' || wrong "unread responses disturb their connection"
import base64, json, os, socket, struct, sys, urllib.request
port = int(sys.argv[1])
DATA, HEADERS, RESET, SETTINGS, WINDOW_UPDATE = 0, 1, 3, 4, 8
CALLS = 300

def put(key, size):
    body = json.dumps({"key": base64.b64encode(key).decode(), "value": base64.b64encode(os.urandom(size)).decode()})
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}/v3/kv/put", body.encode())
def field(number, value):
    return bytes([number << 3 | 2, len(value)]) + value
def frame(kind, flags, stream, payload=b""):
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload
def call(stream, method, request):
    fields = [(b":path", b"/etcdserverpb.KV/" + method), (b"content-type", b"application/grpc")]
    head = b"\x83\x86" + b"".join(bytes([0, len(name)]) + name + bytes([len(value)]) + value for name, value in fields)
    return frame(HEADERS, 4, stream, head) + frame(DATA, 1, stream, struct.pack(">BI", 0, len(request)) + request)

put(b"large", 200_000)
for nth in range(30):
    put(b"small/%d" % nth, 10_000)
large, all_small = field(1, b"large"), field(1, b"small/") + field(2, b"small0")
for method, request in [(b"Range", large), (b"Txn", field(2, field(1, large))), (b"RangeStream", all_small)]:
    with socket.create_connection(("127.0.0.1", port), timeout=120) as connection, connection.makefile("rb") as frames:
        # Only the connection's window is wide. Each stream stops after 64 KiB.
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)))
        for stream in range(1, 2 * CALLS + 2, 2):
            connection.sendall(call(stream, method, request) if stream < 2 * CALLS else call(stream, b"Range", field(1, b"missing")))
            while True:
                head = frames.read(9)
                frames.read(int.from_bytes(head[:3], "big"))
                kind, _, sender = struct.unpack(">BBI", head[3:])
                assert kind != RESET, f"{method}: stream {sender} was reset"
                if (kind, sender) == (DATA, stream):
                    break
END
right

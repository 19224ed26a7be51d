"""The slow, stalled and greedy clients of `slow-clients`. Prints each failed call of a client that has kept going.

Arguments: the member's memory.stat, and a file for the peak of its anonymous memory.
They stand for other machines, so they parse no more than they must.
"""

import base64
import json
import os
import re
import socket
import ssl
import struct
import sys
import threading
import time
from pathlib import Path

DATA, HEADERS, RESET, SETTINGS, PING, WINDOW_UPDATE = 0, 1, 3, 4, 6, 8
END_STREAM = ACK = 1
END_HEADERS = 4
INITIAL_WINDOW = 4
FRAME_BYTES = 16384


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value


def frame(kind, flags, stream, payload=b""):
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


class Link:
    """A TLS connection that moves `rate` bytes a second. With 0, it sends its request and then pauses for half a minute.

    A small receive buffer stands for a slow network. The default one stands for a slow program, whose kernel takes megabytes in bursts.
    """

    def __init__(self, protocol, rate, has_small_buffer):
        plain = socket.socket()
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if has_small_buffer:
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32768)
        plain.connect(("127.0.0.1", 2379))
        self.socket = CONTEXTS[protocol].wrap_socket(plain, server_hostname="localhost")
        self.input = self.socket.makefile("rb")
        self.rate, self.due_at = rate, time.monotonic()

    def pace(self, count):
        now = time.monotonic()
        self.due_at = max(self.due_at, now - 0.1) + count / self.rate
        if self.due_at > now + 0.05:
            time.sleep(self.due_at - now)

    def send(self, data):
        for start in range(0, len(data), 4096):
            self.socket.sendall(data[start : start + 4096])
            if self.rate:
                self.pace(min(4096, len(data) - start))

    def read(self, count):
        if not self.rate:
            time.sleep(30)
            raise ConnectionError("gave up")
        data = self.input.read(count)
        if len(data) < count:
            raise ConnectionError("closed")
        self.pace(count)
        return data

    def close(self):
        self.input.close()
        self.socket.close()


def http2(link, path, content_type, body):
    head = [(b":path", path), (b":authority", b"localhost"), (b"content-type", content_type), (b"te", b"trailers")]
    block = b"\x83\x87" + b"".join(bytes([0, len(name)]) + name + bytes([len(value)]) + value for name, value in head)
    link.send(
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
        + frame(SETTINGS, 0, 0, struct.pack(">HI", INITIAL_WINDOW, 1 << 30))
        + frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30))
        + frame(HEADERS, END_HEADERS, 1, block)
    )
    credit, initial, unsent, has_data = [65535, 0], 65535, memoryview(body), False
    while True:
        size = min(len(unsent), FRAME_BYTES, credit[0], initial + credit[1])
        if size > 0:
            link.send(frame(DATA, END_STREAM * (size == len(unsent)), 1, bytes(unsent[:size])))
            unsent, credit = unsent[size:], [it - size for it in credit]
            continue
        header = link.read(9)
        kind, flags, stream = struct.unpack(">BBI", header[3:])
        payload = link.read(int.from_bytes(header[:3], "big"))
        if kind == WINDOW_UPDATE:
            credit[stream] += int.from_bytes(payload, "big")
        elif kind in (SETTINGS, PING) and not flags & ACK:
            if kind == SETTINGS:
                initial = dict(struct.iter_unpack(">HI", payload)).get(INITIAL_WINDOW, initial)
            link.send(frame(kind, ACK, 0, payload if kind == PING else b""))
        elif kind == RESET:
            raise ConnectionError("reset")
        elif kind == DATA:
            has_data = True
        if kind in (DATA, HEADERS) and flags & END_STREAM:
            if not has_data:
                raise ConnectionError(f"refused: {payload}")
            return


def http1(link, path, content_type, body):
    link.send(b"POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n" % (path, content_type, len(body)) + body)
    if link.read(12) != b"HTTP/1.1 200":
        raise ConnectionError(f"refused: {link.input.readline()}")
    head = b"".join(iter(link.input.readline, b"\r\n"))
    if length := re.search(rb"(?i)content-length: (\d+)", head):
        link.read(int(length[1]))
        return
    while left := int(link.input.readline() or b"-1", 16):
        if left < 0:
            raise ConnectionError("closed")
        for start in range(0, left + 2, FRAME_BYTES):
            link.read(min(FRAME_BYTES, left + 2 - start))


def grpc(method, message):
    return "h2", http2, b"/etcdserverpb." + method, b"application/grpc", struct.pack(">BI", 0, len(message)) + message


def gateway(protocol, path, message):
    return protocol, http2 if protocol == "h2" else http1, path, b"application/json", json.dumps(message).encode()


def repeat(name, rate, has_small_buffer):
    protocol, call, *request = CALLS[name]
    while True:
        link = Link(protocol, rate * 1000, has_small_buffer)
        try:
            call(link, *request)
        except OSError as error:
            # The watchers are slower than the writers, so compactions overtake them.
            if rate and name != "watch":
                buffer = "small" if has_small_buffer else "default"
                print(f"{name} at {rate} kB/s with a {buffer} buffer, after {time.monotonic() - BEGAN_AT:.0f} s: {error}", flush=True)
        link.close()


CONTEXTS = {protocol: ssl.create_default_context(cafile="cert.pem") for protocol in ("h2", "http/1.1")}
for protocol, context in CONTEXTS.items():
    context.set_alpn_protocols([protocol])
ALL, ALL_JSON = field(1, b"\0") + field(2, b"\0"), {"key": "AA==", "range_end": "AA=="}
CALLS = {
    "list": grpc(b"KV/Range", ALL),
    "sort": grpc(b"KV/Range", ALL + field(5, 2) + field(6, 3)),
    "txn": grpc(b"KV/Txn", field(2, field(1, ALL + field(3, 50))) * 128),
    "put": grpc(b"KV/Put", field(1, b"large") + field(2, os.urandom(1_400_000))),
    "watch": grpc(b"Watch/Watch", field(1, ALL)),
    "snapshot": grpc(b"Maintenance/Snapshot", b""),
    "JSON list": gateway("http/1.1", b"/v3/kv/range", ALL_JSON),
    "JSON list over HTTP/2": gateway("h2", b"/v3/kv/range", ALL_JSON),
    "JSON put": gateway("http/1.1", b"/v3/kv/put", {"key": "anNvbg==", "value": base64.b64encode(os.urandom(1_000_000)).decode()}),
    "JSON watch": gateway("http/1.1", b"/v3/watch", {"create_request": ALL_JSON}),
}
BEGAN_AT = time.monotonic()

clients = [("snapshot", 500, True), ("snapshot", 0, False), ("list", 20000, False)]
for nth, rate in enumerate((20, 50, 100, 200, 300, 500)):
    for turn, name in enumerate(("list", "sort", "txn", "put", "watch", "JSON list", "JSON put")):
        clients.append((name, rate, (nth + turn) % 2 == 0))
    clients += [(name, 0, False) for name in ("sort", "watch", "JSON list over HTTP/2", "JSON watch")]
for client in clients:
    threading.Thread(target=repeat, args=client, daemon=True).start()

statistics, peak_file = map(Path, sys.argv[1:])
peak = 0
while True:
    used = int(re.search(r"(?m)^(?:rss|anon) (\d+)", statistics.read_text())[1])
    if used > peak:
        peak = used
        peak_file.write_text(str(peak))
    time.sleep(0.1)

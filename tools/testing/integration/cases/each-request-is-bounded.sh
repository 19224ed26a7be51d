#!/bin/bash
# Each kind of request of docs/reference/limits.md, at a usual size and at ten times that, beside a client that puts. Each gets its response
# or the documented error, no put fails, and the member's anonymous memory stays below a cap.
. "$(dirname "$0")/preamble.sh"
serve "${FIRST[@]}" --memory-limit 64MiB --bcrypt-cost 4 "$LONG_TIMEOUT"
python3 - "$C" "$pid" <<'PY' || wrong "$(last_words)"
import base64, gzip, http.client, json, random, socket, sys, threading, time

PORT, PID = int(sys.argv[1]), sys.argv[2]
# The limit, and space for the code's own data in a build without optimization.
CAP_MIB = 96
MB = 1_000_000
# It is stored compressed, to a twentieth.
VALUE = b"".join(random.Random(nth).randbytes(50) * 20 for nth in range(1000))


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)

def field(number, value):
    if isinstance(value, int):
        return varint(number << 3) + varint(value)
    return varint(number << 3 | 2) + varint(len(value)) + value

def prefix(key):
    return field(1, key) + field(2, key + b"\xff")

def json_prefix(key, **more):
    return dict(key=base64.b64encode(key).decode(), range_end=base64.b64encode(key + b"\xff").decode(), **more)


class Call:
    """A gRPC call on a new connection, whose messages are counted and dropped."""

    def __init__(self, path, message, compressed=False):
        self.socket = socket.create_connection(("127.0.0.1", PORT), timeout=60)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
        self.send(4, 0, 0, b"\0\4\x7f\0\0\0")
        self.send(8, 0, 0, b"\x7f\0\0\0")
        head = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb." + path, "content-type": "application/grpc"}
        if compressed:
            head["grpc-encoding"], message = "gzip", gzip.compress(message, 1)
        self.send(1, 4, 1, b"".join(bytes([0, len(k), *k.encode(), len(v), *v.encode()]) for k, v in head.items()))
        body = bytes([compressed]) + len(message).to_bytes(4, "big") + message
        for at in range(0, len(body), 16384):
            self.send(0, int(at + 16384 >= len(body)), 1, body[at:at + 16384])

    def send(self, kind, flags, stream, payload):
        self.socket.sendall(len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream.to_bytes(4, "big") + payload)

    def read(self, enough=None):
        """The bytes of data until the end or until there are enough, and the last header block."""
        count, block = 0, b""
        while enough is None or count < enough:
            head = self.input.read(9)
            payload = self.input.read(int.from_bytes(head[:3], "big"))
            assert head[3] not in (3, 7), f"the stream was reset: {payload}"
            count += len(payload) * (head[3] == 0)
            if head[3] == 1 and head[4] & 1:
                block = payload
                break
        return count, block

def grpc(path, message, **options):
    return Call(path, message, **options).read()

def post(path, body, method="POST", **headers):
    connection = http.client.HTTPConnection("127.0.0.1", PORT, timeout=60)
    connection.request(method, path, body if isinstance(body, str) else json.dumps(body), headers)
    return connection.getresponse()

def web(*arguments, **options):
    response = post(*arguments, **options)
    body = response.read()
    json.loads(body)
    return len(body), b"" if response.status < 300 else body

def expect(what, outcome, wanted):
    """`wanted` is the least number of bytes of the response, or a part of the error."""
    count, end = outcome
    is_right = wanted.encode() in end if isinstance(wanted, str) else count >= wanted and b"message" not in end
    assert is_right, f"{what}: {count} bytes and {end[:200]}, not {wanted}"
    assert not problems, f"{what}: {problems[0]}"


problems, puts, done = [], [], threading.Event()

def watch_memory():
    while True:
        kib = next(int(line.split()[1]) for line in open(f"/proc/{PID}/status") if line.startswith("RssAnon"))
        if kib > CAP_MIB << 10:
            return problems.append(f"the member has {kib >> 10} MiB")
        time.sleep(0.01)

def put_on():
    while not done.is_set():
        try:
            puts.append(web("/v3/kv/put", {"key": "eg=="}))
            assert not puts[-1][1], puts[-1]
        except Exception as error:
            return problems.append(f"a put has failed: {error!r}")
        time.sleep(0.05)

threading.Thread(target=watch_memory, daemon=True).start()
putter = threading.Thread(target=put_on, daemon=True)
putter.start()

TOO_MANY = "too many operations in txn request"
EMPTY_TXN = field(2, field(4, b""))
for times in (1, 10):
    def either(usual, tenfold):
        return usual if times == 1 else tenfold

    # Six values of a megabyte, or sixty.
    keys, count = b"%02d/" % times, 6 * times
    expect("lease", grpc("Lease/LeaseGrant", field(1, 600) + field(2, times)), 1)
    for nth in range(count):
        expect("put", grpc("KV/Put", field(1, keys + b"%d" % nth) + field(2, VALUE) + field(3, times)), 1)
    expect("long put", grpc("KV/Put", field(1, b"a") + field(2, b"v" * 180_000 * times)), either(1, "request is too large"))
    expect("gzip", grpc("KV/Put", field(1, b"a") + field(2, b"v" * MB * times), compressed=True), either(1, "larger than max"))

    expect("range", grpc("KV/Range", prefix(keys)), count * MB)
    expect("streamed range", grpc("KV/RangeStream", prefix(keys)), count * MB)
    expect("sorted range", grpc("KV/Range", prefix(keys) + field(5, 2) + field(6, 4)), either(count * MB, "needs more memory"))
    expect("sorted page", grpc("KV/Range", prefix(keys) + field(3, 2) + field(5, 2) + field(6, 4)), 2 * MB)
    ranges = field(2, field(1, field(1, keys + b"0"))) * count
    expect("ranges in a transaction", grpc("KV/Txn", ranges), count * MB)
    expect("ranges after a write", grpc("KV/Txn", field(2, field(2, field(1, b"a"))) + ranges), count * MB)
    compares = field(1, field(2, 3) + field(3, keys) + field(7, b"v") + field(64, keys + b"\xff")) * 3
    expect("compares", grpc("KV/Txn", compares + field(3, field(2, field(1, b"a")))), 1)
    half = {"success": [{"request_range": {"key": base64.b64encode(keys + b"0").decode()}}] * (count // 2)}
    expect("transaction as JSON", web("/v3/kv/txn", half), count // 2 * MB)

    expect("operations", grpc("KV/Txn", EMPTY_TXN * 100 * times), either(1, TOO_MANY))
    expect("empty operations", grpc("KV/Txn", b"\x12\0" * 90_000 * times), TOO_MANY)
    expect("empty operations as JSON", web("/v3/kv/txn", {"success": [{}] * 30_000 * times}), TOO_MANY)
    nested = field(2, field(4, field(2, field(4, EMPTY_TXN * 40)) * 40)) * 3 * times
    expect("nested operations", grpc("KV/Txn", nested), either(1, "--memory-limit allows 2"))
    expect("URLs", grpc("Cluster/MemberAdd", b"\x0a\0" * 90_000 * times), "member URLs are invalid")
    filters = {"create_request": {"key": "eA==", "filters": [0] * 2000 * times}}
    line = post("/v3/watch", filters).readline()
    expect("filters", (0, line), either('"created":true', "at most 10000"))
    form = {"method": "PUT", "Content-Type": "application/x-www-form-urlencoded"}
    expect("v2 form", web("/v2/keys/a", "value=1" + "&a" * 2000 * times, **form), either(1, "more than 10000 fields"))
    expect("snapshot", grpc("Maintenance/Snapshot", b""), count * MB)

    # One revision deletes all values. Each watcher has its own range, so that they share nothing.
    def watch(nth, more):
        return Call("Watch/Watch", field(1, field(1, keys) + field(2, keys + b"\xff%d" % nth) + field(6, 1) + more))

    live = [watch(nth, field(8, nth % 2)) for nth in range(2)]
    stalled = [watch(nth, b"") for nth in range(2, 12)]
    for watcher in live + stalled:
        watcher.read(1)
    if times == 1:
        expect("deletion", grpc("KV/DeleteRange", prefix(keys) + field(3, 1)), count * MB)
    else:
        expect("revocation", grpc("Lease/LeaseRevoke", field(1, times)), 1)
    for watcher in live:
        expect("watch", watcher.read(count * MB), count * MB)
    for watcher in live + stalled:
        watcher.socket.shutdown(socket.SHUT_RDWR)
    # The response is more than the sockets hold when its deadline passes.
    if times == 10:
        request = {"create_request": json_prefix(keys, prev_kv=True, start_revision=1, filters=["NOPUT"])}
        lines = post("/v3/watch", request, **{"Grpc-Timeout": "1S"})
        time.sleep(1)
        try:
            # On a busy machine the deadline may pass before the events begin.
            assert all(json.loads(line) for line in lines.read().splitlines())
        except http.client.IncompleteRead as cut:
            assert b'"error"' not in cut.partial
    lines = post("/v3/watch", {"create_request": json_prefix(keys + b"1", prev_kv=True, start_revision=1, filters=["NOPUT"])})
    lines.readline()
    events = json.loads(lines.readline())["result"]["events"]
    assert [base64.b64decode(event["prev_kv"]["value"]) for event in events] == [VALUE] * either(1, 11)

assert len(puts) > 2
done.set()
putter.join()

# A lease would add an entry to the log with each of its checkpoints.
expect("revocation", grpc("Lease/LeaseRevoke", field(1, 1)), 1)

# A guest's costly requests are refused before the log.
for path, body in (("user/add", {"name": "root", "password": "x"}), ("user/grant", {"user": "root", "role": "root"}), ("enable", {})):
    expect("users", web("/v3/auth/" + path, body), 1)
token = json.load(post("/v3/auth/authenticate", {"name": "root", "password": "x"}))["token"]

def log_index():
    return json.load(post("/v3/maintenance/status", {}, Authorization=token))["raftIndex"]

before = log_index()
expect("guest's put", grpc("KV/Put", field(1, b"a") + field(2, b"v" * MB)), "user name is empty")
expect("guest's transaction", grpc("KV/Txn", field(2, field(4, EMPTY_TXN * 40)) * 40), "user name is empty")
expect("guest's operations", grpc("KV/Txn", b"\x12\0" * 900_000), TOO_MANY)
assert log_index() == before
PY

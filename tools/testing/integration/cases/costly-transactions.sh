#!/bin/bash
# Transactions whose responses or compares cost far more than their size. The member answers them within its memory, goes on
# serving while it applies them, and starts again with them in its log.
. "$(dirname "$0")/preamble.sh"
FLAGS=(--shards 1 --memory-limit 64MiB --audit-log "$T/audit" "$LONG_TIMEOUT")
serve "${FLAGS[@]}"
wait_for_newest_version
within_memory() {
    local peak=$(awk '/^VmHWM/ { peak = $2 } /^RssFile/ { print int((peak - $2) / 1024) }' "/proc/$pid/status")
    [ "$peak" -lt 300 ] || wrong "$1, the member had $peak MiB"
}
python3 - "$C" <<'END' || wrong "see above"
import base64, http.client, json, os, sys, threading

def call(path, body, read=lambda response: json.load(response)):
    connection = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]), timeout=120)
    connection.request("POST", "/v3/" + path, json.dumps(body))
    return read(connection.getresponse())

text = lambda data: base64.b64encode(data).decode()
under = lambda prefix: {"key": text(prefix + b"/"), "range_end": text(prefix + b"0")}
put = lambda key, value=b"": {"request_put": {"key": text(key), "value": text(value)}}
nested = lambda operations: {"request_txn": {"success": operations}}
index = lambda name="raftIndex": int(call("maintenance/status", {})[name])

for n in range(16):
    call("kv/txn", {"success": [put(b"big/%02d" % n, os.urandom(1_000_000))]})
for part in range(4):
    keys = [[put(b"small/%d/%d/%d" % (part, i, j)) for j in range(50)] for i in range(50)]
    call("kv/txn", {"success": list(map(nested, keys))})

# A write with 1.6 GB of ranges, whose client leaves after the first bytes.
ranges = [nested([{"request_range": under(b"big")}] * 10)] * 10
assert call("kv/txn", {"success": [put(b"audited")] + ranges}, lambda it: it.read(1000)).startswith(b"{")

# Beyond the largest response, the error says that the write was applied.
error = call("kv/txn", {"success": [put(b"too large")] + ranges * 2})
assert error["code"] == 8 and "was applied" in error["message"], error
assert call("kv/range", {"key": text(b"too large")})["count"] == "1"

# Nested reads do not go through the log.
before = index()
read = call("kv/txn", {"success": [nested([{"request_range": {**under(b"small"), "limit": 1}}])]})
assert read["responses"][0]["response_txn"]["responses"][0]["response_range"]["count"] == "10000", read
assert index() == before

# The values of this sort do not fit. With a limit they do.
for n in range(30):
    call("kv/txn", {"success": [put(b"sorted/%02d" % n, os.urandom(1_000_000))]})
by_value = {**under(b"sorted"), "keys_only": True, "sort_target": "VALUE", "sort_order": "ASCEND"}
error = call("kv/range", by_value)
assert error["code"] == 8 and "--memory-limit" in error["message"], error
assert len(call("kv/range", {**by_value, "limit": 2})["kvs"]) == 2

# The first slices of this sort yield key-values, and the rest goes in parts.
by_revision = call("kv/range", {**under(b"big"), "sort_target": "MOD", "sort_order": "DESCEND", "limit": 4})
assert [kv["key"] for kv in by_revision["kvs"]] == [text(b"big/%d" % n) for n in (15, 14, 13, 12)]

# The only shard responds while it applies an entry with a million compared keys.
compares = [{**under(b"small"), "target": "VERSION", "result": "GREATER", "version": 0}] * 100
# One entry may end before a busy machine runs this client again, so they go on until a response falls within one.
seen = threading.Event()
def write():
    for _ in range(200):
        call("kv/txn", {"compare": compares, "success": [put(b"compared")]})
        if seen.is_set():
            return
writer = threading.Thread(target=write)
writer.start()
while writer.is_alive() and not seen.is_set():
    status = call("maintenance/status", {})
    if int(status["raftIndex"]) > int(status["raftAppliedIndex"]):
        seen.set()
writer.join()
assert seen.is_set()
assert call("kv/range", {"key": text(b"compared")})["count"] == "1"

deleted = call("kv/deleterange", {**under(b"small"), "prev_kv": True})
assert deleted.get("deleted") == "10000" and len(deleted["prev_kvs"]) == 10000, str(deleted)[:300]
END
head -c 1000000 /dev/zero | tr '\0' x | sed 's/^/value=/' >"$T/form"
for n in $(seq 10); do curl -sf -XPUT "http://127.0.0.1:$C/v2/keys/d/$n" -d @"$T/form" >/dev/null || wrong "a write of v2 fails"; done
curl -s "http://127.0.0.1:$C/v2/keys/d" | grep -q 'needs more memory' || wrong "a listing of v2 exceeds the budget"
within_memory "after the transactions"
for _ in $(seq 600); do grep -q '"audited"' "$T/audit" && break; sleep 0.1; done
grep '"audited"' "$T/audit" | grep '"succeeded":true' | grep -q '"revision":' || wrong "the audit log has: $(grep audited "$T/audit")"
{ kill -9 "$pid"; wait "$pid"; } 2>/dev/null
serve "${FLAGS[@]}"
within_memory "after a replay"
[ "$(etcdctl get audited --keys-only | head -n 1)" = audited ] || wrong "the write is gone"
right

"""The client of test-takeover. It writes, renews a lease and watches until its input ends: takeover-client.py ETCDCTL URL...

Each line of input asks for a check of all that since the start. The answer is one line:
"right REVISION SUMMARY", or "wrong REASON". The summary has the longest time without an acknowledged write since the last check.
"""

import base64
import http.client
import itertools
import json
import subprocess
import sys
import threading
import time

ETCDCTL, URLS = sys.argv[1], sys.argv[2:]
LEASE, LEASE_SECONDS = 7, 20
FAILURES = (OSError, ValueError, http.client.HTTPException)

# Each key is written once. Both lists have pairs of a revision and a key.
acknowledged, watched = [], []
times_of_writes = []
watcher, watch_error = None, ""


def encode(text):
    return base64.b64encode(text.encode()).decode()


def call(url, path, timeout=1, **request):
    connection = http.client.HTTPConnection(url.removeprefix("http://"), timeout=timeout)
    try:
        connection.request("POST", "/v3/" + path, json.dumps(request))
        response = connection.getresponse()
        body = response.read()
    finally:
        connection.close()
    if response.status != 200:
        raise ValueError(body)
    return json.loads(body)


def call_any(path, **request):
    for url in URLS * 20:
        try:
            return call(url, path, 10, **request)
        except FAILURES as error:
            failure = error
            time.sleep(0.3)
    raise failure


def write(member):
    for number in itertools.count():
        key = encode(f"key/{member}/{number}")
        try:
            acknowledged.append((int(call(URLS[member], "kv/put", key=key, value=key)["header"]["revision"]), key))
            times_of_writes.append(time.monotonic())
        except FAILURES:
            pass
        time.sleep(0.05)


def renew():
    for url in itertools.cycle(URLS):
        try:
            call(url, "lease/keepalive", ID=LEASE)
        except FAILURES:
            pass
        time.sleep(0.5)


def watch():
    """etcd's client resumes a watch by itself. But etcdctl ends if a member has no leader, and is then started again."""
    global watcher, watch_error
    while True:
        start = watched[-1][0] + 1 if watched else 1
        command = [ETCDCTL, "--endpoints", ",".join(URLS), "watch", "--prefix", "key/", f"--rev={start}", "--write-out=json"]
        watcher = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        for line in watcher.stdout:
            if line.startswith('{"Header"'):
                watched.extend((event["kv"]["mod_revision"], event["kv"]["key"]) for event in json.loads(line)["Events"] or [])
            elif line.startswith("watch was canceled"):
                watch_error = line.strip()
        watcher.wait()
        time.sleep(0.3)


def wait_until(condition, complaint):
    end = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < end, complaint()
        time.sleep(0.05)


def show(pairs):
    return f"{len(pairs)}, such as {[(revision, base64.b64decode(key).decode()) for revision, key in sorted(pairs)[:5]]}"


def check():
    begin = time.monotonic()
    wait_until(lambda: times_of_writes and times_of_writes[-1] > begin, lambda: "no write succeeds")
    expected, times = set(acknowledged), sorted(times_of_writes)
    del times_of_writes[: len(times) - 1]
    pause = max((later - earlier for earlier, later in zip(times, times[1:])), default=0)

    found = call_any("kv/range", key=encode("key/"), range_end=encode("key0"))
    stored = sorted((int(kv["mod_revision"]), kv["key"]) for kv in found.get("kvs", []) if kv["value"] == kv["key"])
    lost = expected - set(stored)
    assert not lost, f"acknowledged keys are lost, or have another value or revision: {show(lost)}"

    last = stored[-1][0]
    wait_until(lambda: watched and watched[-1][0] >= last, lambda: f"the watch stays at {watched[-1:]} of {last}: {watch_error}")
    seen = [event for event in watched if event[0] <= last]
    assert seen == stored, f"the watch has {len(seen)} events for {len(stored)} keys; differences: {show(set(seen) ^ set(stored))}"

    lease = call_any("lease/timetolive", ID=LEASE, keys=True)
    assert int(lease.get("TTL", 0)) > 0 and lease.get("keys") == [encode("held")], f"the lease has ended: {lease}"
    return f"{last} {len(expected)} keys, longest pause {pause:.2f} s"


call_any("lease/grant", ID=LEASE, TTL=LEASE_SECONDS)
call_any("kv/put", key=encode("held"), lease=LEASE)
for task, *arguments in [(renew,), (watch,), *((write, member) for member in range(len(URLS)))]:
    threading.Thread(target=task, args=arguments, daemon=True).start()
for _ in sys.stdin:
    try:
        print("right", check(), flush=True)
    except (AssertionError, *FAILURES) as error:
        print("wrong", error, flush=True)
watcher.kill()

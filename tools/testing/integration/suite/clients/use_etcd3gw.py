"""An application that keeps its state in etcd by `etcd3gw`, which OpenStack uses: all goes through the JSON gateway.

use_etcd3gw.py PORT
"""

import sys
import threading
import time

from etcd3gw.client import Etcd3Client


def equal(found, expected):
    if found != expected:
        raise SystemExit(f"{found!r} instead of {expected!r}")


client = Etcd3Client("127.0.0.1", int(sys.argv[1]), api_path="/v3/")

# Bytes that are no text, and empty ones.
equal([client.put("key", bytes(range(256))), client.get("key")], [True, [bytes(range(256))]])
equal([client.put("empty", ""), client.get("empty"), client.get("none")], [True, [b""], []])

for name in "bca":
    client.put(f"sorted/{name}", name)
descending = [value for value, _ in client.get_prefix("sorted/", sort_order="descend", sort_target="key")]
equal(descending, [b"c", b"b", b"a"])
value, metadata = client.get("sorted/a", metadata=True)[0]
equal([value, metadata["key"], metadata["version"]], [b"a", b"sorted/a", "1"])

equal([client.create("once", "1"), client.create("once", "2")], [True, False])
equal([client.replace("once", "1", "3"), client.replace("once", "1", "4"), client.get("once")], [True, False, [b"3"]])
equal([client.delete_prefix("sorted/"), client.delete("sorted/a")], [True, False])

lease = client.lease(60)
client.put("leased", "1", lease)
equal([lease.keys(), lease.refresh(), 0 < lease.ttl() <= 60], [[b"leased"], 60, True])
equal([lease.revoke(), client.get("leased")], [True, []])

first, second = client.lock("lock", ttl=60), client.lock("lock", ttl=60)
equal([first.acquire(), second.acquire(), first.release(), second.acquire()], [True, False, True, True])
equal([first.is_acquired(), second.is_acquired()], [False, True])

# The watch starts after the put: it asks for older events.
revision = int(client.status()["header"]["revision"])
client.put("watched", "1")
threading.Thread(target=lambda: (time.sleep(0.3), client.delete("watched")), daemon=True).start()
events, cancel = client.watch("watched", start_revision=revision)
found = [next(events), next(events)]
equal([event.get("type", "PUT") for event in found], ["PUT", "DELETE"])
equal(found[0]["kv"]["value"], b"1")
cancel()

"""Lets Patroni discover the members through one of them, and keep its leader key through another.

discover_with_patroni.py KIND PORT OTHER_PORT, where KIND is `etcd3` (the JSON gateway) or `etcd` (the v2 API).
"""

import random
import signal
import sys

from patroni.dcs import get_dcs

kind, port, other_port = sys.argv[1:]
# Patroni retries for ever at a member that refuses it.
signal.alarm(60)
# Patroni shuffles the URLs that it discovers, and uses the first.
random.shuffle = lambda urls: urls.sort(key=lambda url: other_port not in str(url))
settings = {"scope": "db", "name": "primary", "ttl": 600, "loop_wait": 0, "retry_timeout": 30}
node = get_dcs({**settings, kind: {"host": f"localhost:{port}"}})
assert node.attempt_to_acquire_leader()
assert node.touch_member({"conn_url": "postgres://127.0.0.1:1/postgres", "state": "running"})
while node.get_cluster().is_unlocked():
    node.watch(None, 0.05)
assert node.take_leader()
assert node._client._base_uri.endswith(other_port), node._client._base_uri

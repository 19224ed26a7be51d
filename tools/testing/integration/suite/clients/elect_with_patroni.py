"""Lets Patroni's client of the cluster store elect a leader among two nodes. PostgreSQL is not needed.

elect_with_patroni.py KIND PORT [USER PASSWORD], where KIND is `etcd3` (the JSON gateway) or `etcd` (the v2 API).
"""

import logging
import sys
import time

from patroni.dcs import get_dcs

# Seconds. The long one outlives the test on a busy machine too.
SHORT, LONG = 2, 600
PATIENCE = 60
STATE = {"conn_url": "postgres://127.0.0.1:1/postgres", "state": "running"}


def node(name, scope, ttl):
    kind, port, *login = sys.argv[1:]
    store = {kind: {"host": f"127.0.0.1:{port}", **dict(zip(["username", "password"], login))}}
    return get_dcs({"scope": scope, "name": name, "ttl": ttl, "loop_wait": 1, "retry_timeout": PATIENCE, **store})


def equal(found, expected):
    if found != expected:
        raise SystemExit(f"{found!r} instead of {expected!r}")


def wait_for(what, condition):
    """Patroni reads the gateway's data from a cache, which a watch fills a moment later."""
    deadline = time.monotonic() + PATIENCE
    while not condition():
        if time.monotonic() > deadline:
            raise SystemExit(f"waited {PATIENCE} s for {what}")
        time.sleep(0.05)


# Patroni logs each refusal that it handles.
logging.disable()
first, second = node("first", "living", LONG), node("second", "living", LONG)
equal([bool(first.initialize(True, "7")), bool(second.initialize(True, "8"))], [True, False])
equal([bool(member.touch_member(STATE)) for member in (first, second)], [True, True])
equal([bool(member.attempt_to_acquire_leader()) for member in (first, second)], [True, False])
equal(bool(first.set_config_value('{"ttl": 600}')), True)

wait_for("the configuration", lambda: second.get_cluster().config)
cluster = second.get_cluster()
equal(cluster.config.data, {"ttl": 600})
equal([cluster.initialize, cluster.leader.name], ["7", "first"])
equal(sorted(member.name for member in cluster.members), ["first", "second"])

# Here the first node renews nothing after it was elected, as if it had been killed.
first, second = node("first", "failing", SHORT), node("second", "failing", LONG)
equal(bool(first.attempt_to_acquire_leader()), True)
wait_for("the end of the leader's TTL", second.attempt_to_acquire_leader)
equal(bool(first.attempt_to_acquire_leader()), False)
wait_for("the new leader", lambda: not first.get_cluster().is_unlocked())
equal(first.get_cluster().leader.name, "second")

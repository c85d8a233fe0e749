"""Finds names on the shards of a Redis Cluster, and gives the shards replicas."""

import itertools

from redis.crc import key_slot

from tests.backends.redis.moving import ask, has_slot
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

PARTIAL = ("--cluster-require-full-coverage", "no", "--repl-diskless-sync-delay", "0")


def name_on(node, backend, start, kind=""):
    """A name whose ref, or whose lease of that kind, is on the node."""
    names = (f"{start}{number}" for number in itertools.count())
    return next(name for name in names if has_slot(node, key_slot(backend.keys.entry(kind + name))))


def add_replicas(cluster):
    """Gives each primary a replica, and returns them by their primary."""
    primaries = list(cluster.nodes)
    replicas = dict(zip(primaries, cluster.add_nodes(len(primaries)), strict=True))
    for primary, replica in replicas.items():
        ask(replica, "CLUSTER", "REPLICATE", ask(primary, "CLUSTER", "MYID"))
    wait_until(lambda: all(ask(node, "CLUSTER", "NODES").count("slave") == 3 for node in cluster.nodes), "", PATIENCE)
    return replicas


def has_caught_up(primary, replica):
    offset = ask(primary, "INFO", "replication")["master_repl_offset"]
    found = ask(replica, "INFO", "replication")
    return found["master_link_status"] == "up" and found["master_repl_offset"] >= offset

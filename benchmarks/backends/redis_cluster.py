"""How many more writes does a Redis Cluster carry with more primaries?

The busiest node limits a cluster, so this measures its processor time per increment of the whole cluster. A node gets
`AT_ONCE` increments at a time, as from many clients: on a node that is woken for each one, waking is most of the cost.
Capacity is computed from that time, relative to one primary without SHARDED_NOTICES. Needs Linux and Redis 7.
"""

import itertools
import statistics
import time
from contextlib import ExitStack
from typing import Any, Final

import redis

from benchmarks import harness
from dref_django.core.commands import Add

SIZES: Final = (1, 3, 6)
ROUNDS: Final = 5
AT_ONCE: Final = (10, 100)
MODES: Final = ("off", "on", "on, under a watched prefix")
NAMES: Final = [f"views.{number}" for number in range(6000)]


def main() -> None:
    harness.configure(harness.Servers("redis://unused", "//unused/unused"))
    from tests.support.servers import RedisCluster

    with ExitStack() as stack:
        clusters = {size: stack.enter_context(RedisCluster(size)) for size in SIZES}
        backends = {(size, mode): connect(clusters[size], mode, stack) for mode in MODES for size in SIZES}
        costs: dict[tuple[int, str, int], list[float]] = {}
        for _, ((size, mode), backend), at_once in itertools.product(range(ROUNDS), backends.items(), AT_ONCE):
            costs.setdefault((size, mode, at_once), []).append(busiest(backend, clusters[size], at_once))
    medians = {case: statistics.median(own) for case, own in costs.items()}
    rows = []
    for size, mode in backends:
        row = [str(size), mode]
        for at_once in AT_ONCE:
            cost = medians[size, mode, at_once]
            row += f"{cost * 1e6:.1f}", f"{medians[1, 'off', at_once] / cost:.1f}"
        rows.append(row)
    columns = [title for at_once in AT_ONCE for title in (f"µs, {at_once} at once", "capacity (computed)")]
    harness.table(("primaries", "SHARDED_NOTICES", *columns), rows)


def connect(cluster: Any, mode: str, stack: ExitStack) -> Any:
    from dref_django.backends.base import Params
    from dref_django.backends.redis import RedisBackend

    options = {"URL": cluster.url, "CLUSTER": True, "SHARDED_NOTICES": mode != "off"}
    backend = RedisBackend(Params(key_prefix=f"mode{MODES.index(mode)}", timeout=60, options=options))
    stack.callback(backend.close)
    if "prefix" in mode:  # only the watcher's beacons: as in the other rows, no notification is delivered
        for node in cluster.nodes:
            watcher = stack.enter_context(redis.Redis(port=node.port).pubsub())
            watcher.subscribe(backend.keys.prefix_beacon("views."))
    for name in NAMES:  # makes the keys, and loads the script
        backend.execute([Add(name, 1)])
    return backend


def busiest(backend: Any, cluster: Any, at_once: int) -> float:
    before = [harness.processor_time([pid]) for pid in cluster.pids]
    backend.run(increments(backend, at_once), time.monotonic() + 60)
    after = [harness.processor_time([pid]) for pid in cluster.pids]
    return max(end - start for start, end in zip(before, after, strict=True)) / len(NAMES)


def increments(backend: Any, at_once: int) -> Any:
    """Adds 1 to each name, with the nodes in turn."""
    from dref_django.backends.idempotency import new_idempotency_key
    from dref_django.backends.redis.exchanges import Exchange

    calls: dict[Any, list[bytes]] = {}
    for name in NAMES:
        call = backend.operations.call([Add(name, 1, op=new_idempotency_key())], None)
        calls.setdefault(backend.shard(name), []).append(call.packed())
    for start, (node, own) in itertools.product(range(0, len(NAMES), at_once), calls.items()):
        if some := own[start : start + at_once]:
            answers = yield Exchange(node, b"".join(some), len(some))
            assert all(isinstance(answer, bytes) for answer in answers)

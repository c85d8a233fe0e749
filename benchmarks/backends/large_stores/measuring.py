"""Starts the servers of a backend, makes the things of each kind, and measures its operations."""

import asyncio
import atexit
import logging
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any, Final, NamedTuple

from benchmarks import harness

from .kind import LONG, Calls, Kind
from .limits import Limits
from .locks import Lists, Locks, Members
from .logs import Events, Logs
from .refs import Buffered, Callbacks, Declared, Grouped, Pages, Refs, Watched
from .rows import Rows
from .schedules import Scheduled, Schedules
from .series import Series

BACKENDS: Final = ("memory", "raft", "redis", "cluster", "postgres")
KINDS: Final[dict[str, type[Kind]]] = {
    kind.__name__.lower(): kind
    for kind in (
        *(Refs, Grouped, Declared, Watched, Callbacks, Buffered, Series, Pages),
        *(Limits, Locks, Lists, Members, Schedules, Scheduled, Rows, Events, Logs),
    )
}
FEW: Final = 1000
BATCH: Final = 200
ROUNDS: Final = 5
ROUND_SECONDS: Final = 0.003
ROUND_CALLS: Final = 20
"""The most calls in a round. Some make a new thing each, and there must be few of those beside `FEW`."""
SETTLE: Final = 0.1


class Figure(NamedTuple):
    backend: str
    beside: str
    operation: str
    few: float
    """Microseconds of processor time per call."""
    many: float

    @property
    def ratio(self) -> float:
        return self.few / self.many


def measure(backend: str, names: list[str]) -> list[Figure]:
    from django.test import override_settings

    logging.disable(logging.WARNING)  # of the locks that are left at the end
    figures = []
    root = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, root, ignore_errors=True)  # what a kind leaves may still use its Raft node
    with _serving(backend, any(KINDS[name].needs_database for name in names)) as (setting, servers):
        for name in names:
            with closing(asyncio.new_event_loop()) as loop:
                folder = f"{root}/{name}"
                own = setting | {"KEY_PREFIX": name} | ({"OPTIONS": {"DATA_DIR": folder}} if backend == "raft" else {})
                with override_settings(DREF_BACKENDS={"default": own}, SILENCED_SYSTEM_CHECKS=["dref.W110"]):
                    kind = KINDS[name](loop)  # keeps its locks until the backend is discarded
                    figures += _figures(backend, kind, servers)
                _empty(servers)
    return figures


@contextmanager
def _serving(backend: str, needs_database: bool) -> Iterator[tuple[dict[str, Any], list[Any]]]:
    """Configures Django. Yields the setting of the backend, and the servers."""
    from django.core.management import call_command

    from tests.support.servers import PostgresServer, RedisCluster, RedisServer

    with ExitStack() as stack:
        servers: list[Any] = []
        setting: dict[str, Any] = {"BACKEND": backend, "HEARTBEAT": LONG, "TIMEOUT": 60}
        if backend in ("redis", "cluster"):
            servers.append(stack.enter_context(RedisServer(appendonly=False) if backend == "redis" else RedisCluster()))
            setting |= {"BACKEND": "redis", "OPTIONS": {"URL": servers[0].url}}
        database = "//unused/unused"
        if backend == "postgres" or needs_database:
            servers.append(stack.enter_context(PostgresServer()))
            database = servers[-1].url
        harness.configure(harness.Servers("redis://unused", database))
        if backend == "postgres":
            call_command("migrate", verbosity=0)
        yield setting, servers


def _empty(servers: list[Any]) -> None:
    """A scan of a cluster would also walk the keys of the kinds before."""
    import redis

    for server in servers:
        for node in getattr(server, "nodes", ()):
            with redis.Redis.from_url(node.url) as client:
                client.flushall()


def _figures(backend: str, kind: Kind, servers: list[Any]) -> list[Figure]:
    calls, costs = kind.calls(), []
    for first, end in ((0, FEW), (FEW, kind.many)):
        for start in range(first, end, BATCH):
            kind.add(range(start, start + BATCH))
        with kind.running():
            costs.append(_costs(calls, servers))
    return [Figure(backend, kind.label(), name, costs[0][name], costs[1][name]) for name in calls]


def _costs(calls: Calls, servers: list[Any]) -> dict[str, float]:
    """The operations take turns, so that a slow moment of the machine spoils no median."""
    for call in calls.values():
        call()
    _settle()
    pids = [pid for server in servers for pid in server.pids]
    rounds = [{name: _cost(call, pids) for name, call in calls.items()} for _ in range(ROUNDS)]
    return {name: statistics.median(each[name] for each in rounds) for name in calls}


def _cost(call: Callable[[], object], pids: list[int]) -> float:
    servers, began, count = harness.processor_time(pids), time.process_time(), 0
    while (own := time.process_time() - began) < ROUND_SECONDS and count < ROUND_CALLS:
        call()
        count += 1
    return (own + harness.processor_time(pids) - servers) / count * 1e6


def _settle() -> None:
    """Waits for the background work that filling, or a first call, has started, such as a snapshot."""
    for _ in range(100):
        began = time.process_time()
        time.sleep(SETTLE)
        if time.process_time() - began < SETTLE / 20:
            return

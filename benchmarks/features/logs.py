"""How fast are a log's appends and replays, beside a Redis stream, a table, django-eventstream and a counter?

All processes append to one log. Each peer encodes the same event of about 100 bytes, and decodes it in a replay.
"""

import json
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from subprocess import Popen
from typing import Any, NamedTuple

from benchmarks import harness

PROCESSES = 8
SECONDS = 0.2
ROUNDS = 7
KEEP = 100_000
REPLAYED = 1000
EVENT = {"kind": "order.paid", "order": 123_456, "total": "19.90", "customer": "someone@example.com", "items": [7, 8]}
APP = "django_eventstream"
TABLE = "CREATE TABLE bench_events (id bigserial PRIMARY KEY, at timestamptz DEFAULT now(), value text)"
INSERT = """
WITH new AS (INSERT INTO bench_events (value) VALUES (%s) RETURNING id) SELECT pg_notify('events', id::text) FROM new
"""

type Calls = dict[str, Callable[[], object]]


class Row(NamedTuple):
    ours: str
    peer: str
    processes: tuple[int, ...] = (1, PROCESSES)


ROWS = (
    Row("append, redis", "XADD"),
    Row("append, cluster", "XADD on the cluster"),
    # Pages on PostgreSQL are small, so that an append writes little WAL. Many writers then race to rotate them.
    Row("append, postgres", "INSERT+NOTIFY"),
    Row("append, postgres, joined", "INSERT+NOTIFY in a transaction"),
    Row("append, postgres", "django-eventstream"),
    Row("append, raft", "increment on raft"),
    Row("replay 1,000, redis", "XRANGE", (1,)),
    Row("replay 1,000, postgres", "SELECT", (1,)),
)


def main() -> None:
    from tests.support.servers import RedisCluster

    servers = harness.set_up(APP)
    from django.db import connection

    with RedisCluster() as cluster, tempfile.TemporaryDirectory() as folder, more_settings(cluster.url, folder):
        connection.cursor().execute(TABLE)
        calls = ours() | peers(servers, cluster.url)
        calls["increment on raft"]()  # this process hosts the node
        for name in ("append, redis", "append, postgres", "XADD", "INSERT+NOTIFY") * REPLAYED:
            calls[name]()
        arguments = (servers.redis, servers.postgres, cluster.url, folder)
        workers = [harness.start("benchmarks.features.logs", *arguments) for _ in range(PROCESSES)]
        try:
            rows = [measured(row, workers[:count]) for row in ROWS for count in row.processes]
        finally:
            for worker in workers:
                worker.communicate(timeout=60)
    harness.table(("Log", "peer", "processes", "ours per second", "the peer's", "ratio"), rows)


def measured(row: Row, workers: list[Popen[str]]) -> tuple[str, ...]:
    def rate(contender: str, seconds: float) -> float:
        for worker in workers:
            print(seconds, contender, file=worker.stdin)
        return sum(float(worker.stdout.readline()) for worker in workers if worker.stdout is not None)

    for contender in (row.ours, row.peer):
        rate(contender, 0)  # connects
    turns = [(rate(row.ours, SECONDS), rate(row.peer, SECONDS)) for _ in range(ROUNDS)]
    medians = [f"{statistics.median(each):,.0f}" for each in zip(*turns, strict=True)]
    ratio = statistics.median(own / other for own, other in turns)
    return row.ours, row.peer, str(len(workers)), *medians, f"{ratio:.2f}"


def more_settings(cluster: str, folder: str) -> AbstractContextManager[Any]:
    from django.conf import settings
    from django.test import override_settings

    more = {
        "cluster": {"BACKEND": "redis", "OPTIONS": {"URL": cluster, "CLUSTER": True}},
        "raft": {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": folder}},
    }
    aliases = getattr(settings, "DREF_BACKENDS", {}) | more
    storage = f"{APP}.storage.DjangoModelStorage"
    return override_settings(DREF_BACKENDS=aliases, EVENTSTREAM_STORAGE_CLASS=storage)


def ours() -> Calls:
    from django.db import transaction

    from dref_django import Counter, Log, join_transaction

    logs = {using: Log("orders", keep=KEEP, using=using) for using in ("redis", "cluster", "postgres", "raft")}

    def joined() -> None:
        with transaction.atomic(), join_transaction("postgres"):
            logs["postgres"].append(EVENT)

    def replay(using: str) -> None:
        assert len([event.value for event in logs[using].read(limit=REPLAYED)]) == REPLAYED

    return {
        **{f"append, {using}": partial(log.append, EVENT) for using, log in logs.items()},
        **{f"replay 1,000, {using}": partial(replay, using) for using in logs},
        "append, postgres, joined": joined,
        "increment on raft": Counter("hot", using="raft").increment,
    }


def peers(servers: harness.Servers, cluster: str) -> Calls:
    import msgpack
    import redis
    from django.db import connection, transaction
    from django_eventstream import send_event

    single: Any = redis.Redis.from_url(servers.redis)

    def add(client: Any) -> None:
        client.xadd("orders", {"value": msgpack.packb(EVENT)}, maxlen=KEEP)

    def insert() -> None:
        with connection.cursor() as cursor:
            cursor.execute(INSERT, [json.dumps(EVENT)])

    def select() -> object:
        with connection.cursor() as cursor:
            cursor.execute("SELECT id, at, value FROM bench_events ORDER BY id LIMIT %s", [REPLAYED])
            return [json.loads(value) for _, _, value in cursor.fetchall()]

    return {
        "XADD": partial(add, single),
        "XADD on the cluster": partial(add, redis.RedisCluster.from_url(cluster)),
        "XRANGE": lambda: [msgpack.unpackb(each[b"value"]) for _, each in single.xrange("orders", count=REPLAYED)],
        "INSERT+NOTIFY": insert,
        "INSERT+NOTIFY in a transaction": transaction.atomic(insert),
        "SELECT": select,
        "django-eventstream": partial(send_event, "orders", "message", EVENT),
    }


def work(redis: str, postgres: str, cluster: str, folder: str) -> None:
    """One of the processes: runs what it is told for a while, and says how many a second it made."""
    harness.configure(servers := harness.Servers(redis, postgres), APP)
    with more_settings(cluster, folder):
        calls = ours() | peers(servers, cluster)
        for line in sys.stdin:
            seconds, _, name = line.strip().partition(" ")
            call, count, started = calls[name], 0, time.perf_counter()
            while not count or time.perf_counter() - started < float(seconds):
                call()
                count += 1
            print(count / (time.perf_counter() - started), flush=True)


if __name__ == "__main__":
    work(*sys.argv[1:5])

"""How much space does a counter take in the backend, after its first change and after many?

Needs Linux.
"""

import atexit
import gc
import shutil
import tempfile
from collections.abc import Callable
from typing import Final

import redis

from benchmarks import harness

COUNTERS: Final = 30_000
CHANGES: Final = 8
"""A value remembers the idempotency keys of this many changes, and then stops growing."""
BATCH: Final = 100


def main() -> None:
    directory = tempfile.mkdtemp(prefix="dref-bench-")
    atexit.register(shutil.rmtree, directory)  # after the backend's own work at the exit
    servers = harness.set_up(backends={"raft": {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": directory}}})
    client = redis.Redis.from_url(servers.redis)
    rows = [
        ("Raft: resident memory of the node's process", *measure("raft", process_size)),
        ("Redis: `used_memory`", *measure("redis", lambda: client.info("memory")["used_memory"])),
        ("PostgreSQL: the table with its indexes", *measure("postgres", table_size)),
    ]
    harness.table((f"bytes per counter, of {COUNTERS:,}", "after one change", f"after {CHANGES}"), rows)


def measure(alias: str, size: Callable[[], int]) -> tuple[str, str]:
    """Returns how much `size` has grown per counter, after the first change and after the last."""
    from dref_django.backends import get_backend
    from dref_django.backends.idempotency import new_idempotency_key
    from dref_django.core.commands import Add, Read

    backend = get_backend(alias)
    backend.execute([Read("connected")])
    empty = size()
    sizes = []
    for _ in range(CHANGES):
        for start in range(0, COUNTERS, BATCH):
            names = [f"shop.product.{number}.likes" for number in range(start, start + BATCH)]
            backend.execute([Add(name, 1, op=new_idempotency_key()) for name in names])
        sizes.append(f"{(size() - empty) / COUNTERS:,.0f}")
    backend.close()
    return sizes[0], sizes[-1]


def process_size() -> int:
    gc.collect()
    return harness.resident()


def table_size() -> int:
    from django.db import connection

    with connection.cursor() as cursor:
        cursor.execute("VACUUM dref_entry")  # as autovacuum would, so that the next changes reuse the space of old rows
        cursor.execute("SELECT pg_total_relation_size('dref_entry')")
        return int(cursor.fetchone()[0])

"""How long does the first call after a quiet minute take, at a round trip of 40 ms?

The long round trip makes each additional request visible in a single call. The peers keep their connections open.
"""

import time
from collections.abc import Callable
from typing import Final

from benchmarks import harness
from benchmarks.locks.free_locks import passed

PAUSE: Final = 60


def main() -> None:
    servers = harness.set_up(round_trip=0.04)
    import pglock
    import redis

    from dref_django import Counter, lock

    client = redis.Redis.from_url(servers.redis)
    # One kind of call per backend: a second one would not be the first after the pause.
    calls: dict[str, Callable[[], object]] = {
        "redis-py INCR": lambda: client.incr("plain"),
        "dref_django increment on Redis": Counter("bench", using="redis").increment,
        "django-pglock": lambda: passed(pglock.advisory("plain")),
        "dref_django lock on PostgreSQL": lambda: passed(lock("bench", using="postgres")),
    }
    warm = {name: min(milliseconds(call) for _ in range(10)) for name, call in calls.items()}
    time.sleep(PAUSE)
    rows = []
    for name, call in calls.items():
        first, *following = [f"{milliseconds(call):.0f}" for _ in range(4)]
        rows.append((name, f"{warm[name]:.0f}", first, ", ".join(following)))
    harness.table(("call", "warm, ms (best of 10)", f"after {PAUSE} s, ms (one call)", "the next three, ms"), rows)


def milliseconds(call: Callable[[], object]) -> float:
    began = time.perf_counter()
    call()
    return (time.perf_counter() - began) * 1000

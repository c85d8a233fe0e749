"""How many calls a second does a limit count, beside `limits`, django-ratelimit, DRF's throttle and a counter?

All processes use one key, and no call is refused. The peers are called below their view decorators, as `take` is.
"""

import itertools
import os
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from benchmarks import harness

PROCESSES = 8
SECONDS = 0.2
ROUNDS = 6
RATES = {"m": 10_000_000, "d": 100_000_000}


class Row(NamedTuple):
    ours: str
    peer: str


ROWS = (
    Row("redis, two rates", "limits, two moving windows"),
    Row("redis, one rate", "limits, one moving window"),
    Row("redis, one rate", "limits, one fixed window"),
    Row("cluster, two rates", "limits on the cluster, two moving windows"),
    Row("redis, two rates", "django-ratelimit, two rates"),
    Row("redis, two rates, new keys", "DRF, two throttles, new keys"),
    Row("redis, two rates", "increment on redis"),
    Row("postgres, two rates", "increment on postgres"),
    Row("raft, two rates", "increment on raft"),
)


def main() -> None:
    from dref_django import Counter
    from tests.support.servers import RedisCluster

    servers = harness.set_up()
    with RedisCluster() as cluster, tempfile.TemporaryDirectory() as folder, _with_more_back_ends(cluster.url, folder):
        Counter("first", using="raft").increment()  # this process hosts the node
        arguments = (servers.redis, servers.postgres, cluster.url, folder)
        workers = [harness.start("benchmarks.features.rate_limits", *arguments) for _ in range(PROCESSES)]
        try:
            rows = [measured(row, some) for row in ROWS for some in (workers[:1], workers)]
        finally:
            for worker in workers:
                worker.communicate(timeout=60)
    harness.table(("Limit.take", "peer", "processes", "ours per second", "the peer's", "ratio"), rows)


def measured(row: Row, workers: list[Any]) -> tuple[str, ...]:
    def rate(contender: str, seconds: float) -> float:
        for worker in workers:
            print(seconds, contender, file=worker.stdin)
        return sum(float(worker.stdout.readline()) for worker in workers)

    for contender in (row.ours, row.peer):
        rate(contender, 0)  # connects
    turns = [(rate(row.ours, SECONDS), rate(row.peer, SECONDS)) for _ in range(ROUNDS)]
    medians = [f"{statistics.median(each):,.0f}" for each in zip(*turns, strict=True)]
    ratio = statistics.median(ours / peers for ours, peers in turns)
    return row.ours, row.peer, str(len(workers)), *medians, f"{ratio:.2f}"


def _with_more_back_ends(cluster: str, folder: str) -> Any:
    from django.conf import settings
    from django.test import override_settings

    more = {
        "cluster": {"BACKEND": "redis", "OPTIONS": {"URL": cluster, "CLUSTER": True}},
        "raft": {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": folder}},
    }
    return override_settings(DREF_BACKENDS=getattr(settings, "DREF_BACKENDS", {}) | more, RATELIMIT_USE_CACHE="redis")


def ours() -> dict[str, Callable[[], object]]:
    from dref_django import Counter, Limit

    rates, keys = [f"{count}/{unit}" for unit, count in RATES.items()], itertools.count(os.getpid() * 10**9)
    calls: dict[str, Callable[[], object]] = {}
    for using in ("redis", "cluster", "postgres", "raft"):
        calls[f"{using}, two rates"] = partial(Limit("two", *rates, unavailable="raise", using=using).take, "key")
        calls[f"increment on {using}"] = Counter("hot", using=using).increment
    one, two = (Limit(f"of {count}", *rates[:count], unavailable="raise", using="redis") for count in (1, 2))
    calls["redis, one rate"] = partial(one.take, "key")
    calls["redis, two rates, new keys"] = lambda: two.take(next(keys))
    return calls


def peers(redis: str, cluster: str) -> dict[str, Callable[[], object]]:
    from django.core.cache import caches
    from django.test import RequestFactory
    from django_ratelimit.core import is_ratelimited
    from limits import RateLimitItemPerDay, RateLimitItemPerMinute, storage, strategies
    from rest_framework.throttling import SimpleRateThrottle

    single = storage.RedisStorage(redis)
    moving = strategies.MovingWindowRateLimiter(single)
    sharded = strategies.MovingWindowRateLimiter(storage.RedisClusterStorage(cluster.replace("://", "+cluster://")))
    items = (RateLimitItemPerMinute(RATES["m"]), RateLimitItemPerDay(RATES["d"]))
    request, keys = RequestFactory().get("/"), itertools.count(os.getpid() * 10**9)
    rates = [f"{count}/{unit}" for unit, count in RATES.items()]
    with_new_keys = {"cache": caches["redis"], "get_cache_key": lambda *_: f"throttle_{next(keys)}"}
    throttles = [type("Throttle", (SimpleRateThrottle,), {"rate": rate, **with_new_keys}) for rate in rates]
    is_limited = partial(is_ratelimited, request, "bench", key=lambda *_: "key", increment=True)
    return {
        "limits, two moving windows": lambda: all(moving.hit(item, "two") for item in items),
        "limits, one moving window": partial(moving.hit, items[0], "one"),
        "limits, one fixed window": partial(strategies.FixedWindowRateLimiter(single).hit, items[0], "fixed"),
        "limits on the cluster, two moving windows": lambda: all(sharded.hit(item, "two") for item in items),
        "django-ratelimit, two rates": lambda: not any(is_limited(rate=rate) for rate in rates),
        "DRF, two throttles, new keys": lambda: all(each().allow_request(request, None) for each in throttles),
    }


def work(redis: str, postgres: str, cluster: str, folder: str) -> None:
    """One of the processes: runs what it is told for a while, and says how many a second it made."""
    harness.configure(harness.Servers(redis, postgres))
    with _with_more_back_ends(cluster, folder):
        calls = ours() | peers(redis, cluster)
        for line in sys.stdin:
            seconds, _, name = line.strip().partition(" ")
            call, count, started = calls[name], 0, time.perf_counter()
            while not count or time.perf_counter() - started < float(seconds):
                assert call(), f"{name} has refused a call"
                count += 1
            print(count / (time.perf_counter() - started), flush=True)


if __name__ == "__main__":
    work(*sys.argv[1:5])

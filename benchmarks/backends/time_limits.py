"""How long does a call with a time limit of 500 ms take when it waits in vain?

The tests show that such calls end; this shows how punctually. Under a frozen server the slowest of several threads
counts. Ours share two connections, so that waiting for one, connecting and retrying must all fit into the limit.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from benchmarks import harness
from tests.support.servers import PostgresServer, RedisServer, Server

LIMIT = 0.5
ROUNDS = 7
THREADS = 8


def main() -> None:
    from django.core.management import call_command
    from django.test import override_settings

    with RedisServer(appendonly=False) as redis, PostgresServer() as postgres:
        harness.configure(harness.Servers(redis.url, postgres.url))
        call_command("migrate", verbosity=0)
        taken_lock(redis.url)
        limited = {
            "default": "memory",
            "redis": {"BACKEND": "redis", "TIMEOUT": LIMIT, "OPTIONS": {"URL": redis.url, "MAX_CONNECTIONS": 2}},
            "postgres": {"BACKEND": "postgres", "TIMEOUT": LIMIT, "OPTIONS": {"POOL_SIZE": 2}},
        }
        with override_settings(DREF_BACKENDS=limited):
            frozen_server(redis, postgres)


def taken_lock(url: str) -> None:
    from redis import Redis
    from redis.exceptions import LockError

    from dref_django import LockTimeout, lock

    client = Redis.from_url(url)
    peer = client.lock("taken", blocking_timeout=LIMIT)
    contenders = {"redis-py Lock (polls)": partial(until_error, peer.__enter__, LockError)}
    for using in ("redis", "postgres"):
        ours = lock("taken", timeout=LIMIT, using=using)
        contenders[f"dref_django on {using}"] = partial(until_error, ours.acquire, LockTimeout)
    with client.lock("taken"), lock("taken", using="redis"), lock("taken", using="postgres"):
        harness.compare("a lock that stays taken", dict(contenders), rounds=ROUNDS, unit="ms", is_duration=True)


def frozen_server(redis: Server, postgres: Server) -> None:
    from redis import Redis, RedisError
    from redis.backoff import NoBackoff
    from redis.retry import Retry

    from dref_django import Counter, DRefError

    client = Redis.from_url(redis.url, socket_timeout=LIMIT, retry=Retry(NoBackoff(), 0))
    contenders = {
        "redis-py (socket_timeout, no retries)": partial(slowest, redis, partial(client.incr, "n"), RedisError)
    }
    for using, server in (("redis", redis), ("postgres", postgres)):
        contenders[f"dref_django on {using}"] = partial(slowest, server, Counter("n", using=using).increment, DRefError)
    harness.compare("an increment on a frozen server", dict(contenders), rounds=ROUNDS, unit="ms", is_duration=True)


def slowest(server: Server, call: Callable[[], object], error: type[Exception]) -> float:
    call()  # one connection is open, the others are not
    server.pause()
    try:
        with ThreadPoolExecutor(THREADS) as pool:
            return max(pool.map(lambda _: until_error(call, error), range(THREADS)))
    finally:
        server.resume()


def until_error(call: Callable[[], object], error: type[Exception]) -> float:
    """Milliseconds until the call raises the error."""
    started = time.perf_counter()
    try:
        call()
    except error:
        return (time.perf_counter() - started) * 1000
    raise AssertionError(f"{call} did not wait in vain")

"""A check for data loss that uses the only connection does not make a caller open another."""

import secrets
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django.backends.housekeeping import this_thread
from dref_django.backends.redis import pools
from dref_django.core.commands import Read
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

from .conftest import command


@pytest.mark.parametrize(
    ("is_housekeeping", "hangs", "connections"), [(True, False, 1), (True, True, 2), (False, False, 2)]
)
def test_caller_waits_only_for_housekeeping_that_does_not_hang(
    backend, redis_server, monkeypatch, is_housekeeping, hangs, connections
):
    monkeypatch.setattr(pools, "HOUSEKEEPING_WAIT", 0.01 if hangs else PATIENCE)
    monkeypatch.setattr(pools, "IDLE_SECONDS", FOR_EVER)
    monkeypatch.setattr(pools.keep_alive, "INTERVAL", FOR_EVER)
    backend.execute([Read("n")])
    pool = backend._pools[None]
    key = secrets.token_hex()

    def occupy():
        this_thread.is_housekeeping = is_housekeeping
        pool.exchange(f"BLPOP {key} 0\r\n".encode(), 1, time.monotonic() + PATIENCE)

    with ThreadPoolExecutor() as threads:
        other = threads.submit(occupy)
        wait_until(lambda: not pool._idle, "the other thread", PATIENCE)
        caller = threads.submit(backend.execute, [Read("n")], timeout=PATIENCE)
        wait_until(lambda: caller.done() or (pool._waiting and not hangs), "the caller", PATIENCE)
        command(redis_server, "LPUSH", key, "done")
    other.result()
    caller.result()
    assert len(pool._open) == connections

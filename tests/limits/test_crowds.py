"""Many callers on one key, and a flood of new keys."""

import psycopg
import pytest
import redis
from django.db import connections

from dref_django import Limit, backends
from dref_django.limits import refusal_cache
from tests.limits.conftest import passes
from tests.support.children import Child
from tests.support.crowd import on_threads
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

PROGRAM = """
import multiprocessing
from tests.support.patience import PATIENCE

limit, forking = Limit("crowd", "100/h", "1000/d", unavailable="raise"), multiprocessing.get_context("fork")
start = forking.Barrier(8, timeout=PATIENCE)

def work():
    limit.take("connects")
    start.wait()
    say("passed", sum(bool(limit.take("all")) for _ in range(60)))

workers = [forking.Process(target=work) for _ in range(8)]
for worker in workers:
    worker.start()
for worker in workers:
    worker.join()
"""


@pytest.mark.trial
@pytest.mark.parametrize("kind", ["redis", "cluster", "postgres", "raft"])
def test_of_8_processes_exactly_100_calls_pass(kind, request):
    with installed(make(kind, request)) as backend, Child(PROGRAM, backend) as child:
        assert sum(child.hears("passed")[0] for _ in range(8)) == 100
        assert child.ends() == 0


@pytest.mark.usefixtures("clock")
def test_of_8_threads_exactly_100_calls_pass():
    limit, passed = Limit("crowd", "100/h"), []
    on_threads(8, lambda _: passed.append(passes(limit, 60)))
    assert sum(passed) == 100


class TestFloodOfKeys:
    def test_the_process_and_the_store_keep_only_so_many(self, clock, monkeypatch):
        """The embedded cluster has the same store."""
        monkeypatch.setattr(refusal_cache, "MAX_ENTRIES", 50)
        limit, backend = Limit("flood", "1/s"), backends.get_backend()
        for key in range(1000):
            clock.advance(0.01)
            assert passes(limit, 2, key) == 1
            assert len(refusal_cache.refusals_of(backend)) <= 50
            assert backend._store.size() <= 100 * 17 / 16 + 2

    def test_on_redis_every_key_expires_with_its_period(self, request, redis_server):
        with installed(make("redis", request)) as backend, redis.Redis.from_url(redis_server.url) as client:
            limit = Limit("flood", "1/h")
            assert all(limit.take("x" * 10_000 + str(key)) for key in range(50))
            stored = list(client.scan_iter(f"*{backend.params.key_prefix}*"))
            stored = [key for key in stored if not key.endswith(b"}layout")]
            assert len(stored) == 50
            assert all(0 < client.ttl(key) <= 3600 * 17 / 16 + 1 and client.memory_usage(key) < 400 for key in stored)

    def test_on_postgresql_the_next_sweep_removes_what_has_ended(self, request, postgres_server, postgres_tables):
        backend, database = make("postgres", request), connections.settings[postgres_tables]["NAME"]
        with installed(backend), psycopg.connect(postgres_server.url, dbname=database, autocommit=True) as connection:

            def rows_after_a_sweep():
                connection.execute("SELECT dref_sweep_takes(0, 1000)")
                count = "SELECT count(*) FROM dref_entry WHERE space = %s"
                return connection.execute(count, [backend.params.key_prefix]).fetchone()[0]

            assert Limit("flood", "1/d").take("stays")
            assert all(Limit("flood", "1/10ms").take(key) for key in range(50))
            wait_until(lambda: rows_after_a_sweep() == 1, "the rows to be removed", PATIENCE)

"""Results stay right during a shortage, also if a server fails at the same time."""

import pytest

from tests.support.dead_server import DEAD_PORT
from tests.support.servers import RedisServer

SHORTAGES = ["no_threads", "no_descriptors"]
DOWN = {"options": {"URL": f"redis://127.0.0.1:{DEAD_PORT}/0"}, "timeout": 0.1}


@pytest.mark.trial
def test_holder_without_descriptors_learns_that_postgres_has_ended_its_session(exit_code, own_postgres_tables):
    program = f"""
        from django.db import connections
        held = lock("billing").acquire()  # a long ttl would count in full
        with connections[{own_postgres_tables!r}].cursor() as cursor, no_descriptors():
            cursor.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
                "WHERE datname = current_database() AND pid <> pg_backend_pid()"
            )
            assert held.lost.wait(PATIENCE / 2)
        connections.close_all()
    """  # noqa: S608
    assert exit_code(program, "postgres", options={"DATABASE_ALIAS": own_postgres_tables}) == 0


@pytest.fixture
def own_redis():
    with RedisServer(appendonly=False) as server:
        yield server


def test_write_that_redis_has_applied_does_not_raise(exit_code, own_redis):
    program = f"""
        import redis
        from concurrent.futures import ThreadPoolExecutor
        visits = Counter("visits")
        with redis.Redis.from_url({own_redis.url!r}) as server, ThreadPoolExecutor(2) as pool:
            server.client_pause(int(PATIENCE * 1000), all=False)  # so that each call has a connection
            calls = [pool.submit(visits.increment) for _ in range(2)]
            wait_until(lambda: server.info("clients")["blocked_clients"] >= 2, "both calls", PATIENCE)
            with no_descriptors():
                server.client_unpause()
                assert sorted(call.result() for call in calls) == [1, 2]
    """
    assert exit_code(program, "redis", options={"URL": own_redis.url}) == 0


@pytest.mark.parametrize("shortage", SHORTAGES)
@pytest.mark.parametrize(("kind", "params"), [("redis", DOWN), ("raft", {})])
def test_limit_allows(exit_code, shortage, kind, params):
    program = f"""
        api = Limit("api", "100/m", unavailable="allow")
        with {shortage}():
            assert api.take("ann")
    """
    assert exit_code(program, kind, **params) == 0


@pytest.mark.parametrize("shortage", SHORTAGES)
def test_read_of_rows_reports_the_outage(exit_code, shortage):
    program = f"""
        from dref_django.fields import prefetch_refs
        from tests.fields.shop.models import Article
        row = Article.from_db("default", ["id"], [1])
        with {shortage}(), contextlib.suppress(Unavailable):
            prefetch_refs([row])
            raise SystemExit("the server has answered")
    """
    assert exit_code(program, "redis", **DOWN) == 0


@pytest.mark.trial
def test_async_write_that_was_never_sent_is_not_of_unknown_outcome(exit_code):
    program = """
        import asyncio
        with no_threads(), contextlib.suppress(Unavailable):
            asyncio.run(Counter("visits").aincrement())
            raise SystemExit("the call needed no thread")
    """
    assert exit_code(program, "cluster", timeout=0.1) == 0


@pytest.mark.parametrize("shortage", SHORTAGES)
def test_failed_join_counts_no_member(exit_code, shortage):
    program = f"""
        room = Presence("room")
        with {shortage}(), contextlib.suppress(RuntimeError, OSError):
            room.join("ann")
        room.join("bob")
        assert list(room.list()) == ["bob"]
    """
    assert exit_code(program) == 0


@pytest.mark.parametrize(
    "made", ['Semaphore("exports", 1, ttl=FOR_EVER)', 'ReadWriteLock("exports", ttl=FOR_EVER).read()']
)
def test_lease_that_nothing_could_renew_is_released(exit_code, made):
    program = f"""
        from dref_django.backends import get_backend
        from dref_django.backends.flows import drive
        from dref_django.locks.inspection import held_leases
        with no_threads(), contextlib.suppress(RuntimeError), {made}:
            raise SystemExit("the lease needed no thread")
        assert not drive(get_backend(), held_leases(""))
    """
    assert exit_code(program) == 0


def test_process_that_cannot_renew_leases_gets_no_share_of_the_partitions(exit_code):
    program = """
        from dref_django.backends import get_backend
        from dref_django.backends.flows import drive
        from dref_django.locks.inspection import held_leases
        start = threading.Thread.start

        def refuse_renewal(thread):
            if thread.name == "dref-renewal":
                raise RuntimeError("can't start new thread")
            start(thread)

        threading.Thread.start = refuse_renewal
        failed = threading.Event()
        on_log(lambda record: failed.set())
        with Partitions("mail", 2, ttl=FOR_EVER):
            assert failed.wait(PATIENCE)
        assert not drive(get_backend(), held_leases(""))
    """
    assert exit_code(program) == 0

"""The site is not worse off for us: under a limit on connections, with a blocked row, or when the server refuses."""

# ruff: noqa: F811 -- the fixtures are imported

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count

import psycopg
import pytest

from dref_django.backends.postgres import connect_backoff, listener
from dref_django.backends.postgres.connections import SHARE_IN_USE
from dref_django.core.commands import Add, Read
from dref_django.core.concurrency.backoff import Backoff
from dref_django.exceptions import DRefError, Unavailable
from tests.backends.deadlines import two_attempts
from tests.backends.postgres.conftest import OP
from tests.backends.postgres.roles import role  # noqa: F401
from tests.support.listening import Listening
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

_ops = count(1)


def add(name):
    return [Add(name, 1, op=next(_ops).to_bytes(8, "big"))]


class TestLimits:
    @pytest.fixture
    def postgres_tables(self, own_postgres_tables):
        return own_postgres_tables

    @pytest.mark.parametrize("whose", ["role", "database"])
    def test_limit_counts_as_max_connections_does(self, backend, database, role, whose):
        database.sql(f"ALTER {whose} {role if whose == 'role' else database.alias} CONNECTION LIMIT 20")
        found = {each.id: each.msg for each in backend.check()}
        assert f"CONNECTION LIMIT of the {whose} allows 20 connections" in found.get("dref.W032", ""), found
        with ExitStack() as site:
            for _ in range(9):
                site.enter_context(psycopg.connect(database.url, user=role))
            assert backend.pool.execute(SHARE_IN_USE, (), time.monotonic() + PATIENCE)[0][0] >= 0.5

    def test_limits_and_connections_of_other_customers_do_not_count(self, backend, database, role):
        other = f"other_{role}"
        database.sql(f"ALTER ROLE {role} CONNECTION LIMIT 20; ALTER DATABASE {database.alias} CONNECTION LIMIT 100")
        with ExitStack() as stack:
            for kind in ("ROLE", "DATABASE"):
                database.sql(f"CREATE {kind} {other} CONNECTION LIMIT 2")
                stack.callback(database.sql, f"DROP {kind} {other}")
            for _ in range(19):
                stack.enter_context(psycopg.connect(database.url))
            assert "the role allows 20 connections" in {each.id: each.msg for each in backend.check()}["dref.W032"]
            assert backend.pool.execute(SHARE_IN_USE, (), time.monotonic() + PATIENCE)[0][0] < 0.9

    def test_last_direct_connections_are_left_to_the_pooler(self, make_backend, database, role, through):
        database.sql(f"ALTER ROLE {role} CONNECTION LIMIT 8")
        with ExitStack() as site:
            for _ in range(5):
                site.enter_context(psycopg.connect(database.url, user=role))
            assert make_backend(LISTEN_DSN=f"port={database.port}").execute(add("n"))[0].data == 1
            assert through.accepted >= 1


@pytest.mark.parametrize("way", ["direct", pytest.param("behind a pooler", marks=pytest.mark.trial)])
class TestBlockedRows:
    @pytest.fixture(autouse=True)
    def _way(self, way, behind_pgbouncer):
        if way != "direct":
            behind_pgbouncer()

    @pytest.mark.parametrize("names", ["aaaaaaaa", "abcdefgh"])
    def test_hold_up_no_other_ref(self, make_backend, database, names):
        backend = make_backend(timeout=FOR_EVER)
        for name in set(names):
            backend.execute(add(name))
        with ThreadPoolExecutor(len(names)) as threads, psycopg.connect(database.url) as joined:
            joined.execute("SELECT FROM dref_entry WHERE space = %s FOR UPDATE", [backend.params.key_prefix])
            waiting = [threads.submit(backend.execute, add(name)) for name in names]
            wait_until(lambda: bool(database.sql("SELECT FROM pg_locks WHERE NOT granted")), "a wait", PATIENCE)
            for total in range(1, 6):
                assert backend.execute(add("other"), timeout=PATIENCE)[0].data == total
            assert not any(each.done() for each in waiting)
            joined.rollback()
            assert all(each.result(PATIENCE) for each in waiting)
        assert sum(backend.execute([Read(name)])[0].data - 1 for name in set(names)) == len(names)

    async def test_are_given_up_with_a_known_outcome(self, make_backend, database):
        backend = make_backend(timeout=2)
        await make_backend().aexecute(add("n"))
        async with await psycopg.AsyncConnection.connect(database.url) as joined:
            await joined.execute("SELECT FROM dref_entry WHERE name = 'n' FOR UPDATE")
            changes = [backend.aexecute(add("n"), timeout=PATIENCE) for _ in range(6)]
            errors = await asyncio.gather(*changes, return_exceptions=True)
        assert {type(error) for error in errors} == {Unavailable}
        assert all("another transaction holds the row" in str(error) for error in errors)
        assert (await backend.aexecute([Read("n")], timeout=PATIENCE))[0].data == 1


class TestRefusals:
    @pytest.mark.parametrize("refusal", ["ALTER ROLE {} NOLOGIN", "ALTER ROLE {} SET search_path = nowhere"])
    def test_pool_pauses_between_connections(self, make_backend, database, role, through, monkeypatch, refusal):
        monkeypatch.setattr(connect_backoff, "Backoff", lambda *_: Backoff(FOR_EVER, FOR_EVER))
        database.sql(refusal.format(role))
        backend = make_backend()
        for _ in range(20):
            with two_attempts(), pytest.raises(DRefError, match=r"not permitted to log in|lacks the tables") as raised:
                backend.execute([Read("n")])
            assert isinstance(raised.value, Unavailable) == ("NOLOGIN" in refusal)
        assert through.accepted == connect_backoff.FREE_ATTEMPTS + 1

    @pytest.mark.parametrize(
        "refusal", ["REVOKE INSERT ON dref_entry FROM {}", "ALTER ROLE {} SET default_transaction_read_only = on"]
    )
    def test_refused_statement_costs_no_connection(self, make_backend, database, role, through, monkeypatch, refusal):
        monkeypatch.setattr(connect_backoff, "YOUNG", FOR_EVER)
        database.sql(refusal.format(role))
        backend = make_backend(POOL_SIZE=1)
        for _ in range(10):
            with two_attempts(), pytest.raises(DRefError, match=r"permission denied|read-only"):
                backend.execute([Add("n", 1, op=OP)])
        assert through.accepted == 1

    async def test_listener_that_is_sent_away_pauses_ever_longer(self, make_backend, database, role, monkeypatch):
        pauses = []

        class Recording(Backoff):
            def next(self):
                pauses.append(super().next())
                return 0

        monkeypatch.setattr(listener, "Backoff", lambda: Recording(1, FOR_EVER))
        monkeypatch.setattr(listener, "STABLE", FOR_EVER)
        database.sql(f"ALTER ROLE {role} SET default_transaction_read_only = on")
        async with Listening(make_backend()) as listening:
            await listening.ups(5)
        assert pauses[3] >= 4

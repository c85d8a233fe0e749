"""Append and Take in transactions, behind a pooler, with few rights, and under a flood of keys."""

import secrets
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from django.db import connections, transaction

from dref_django.backends.postgres import background
from dref_django.backends.postgres.join_transaction import OwnLock
from dref_django.backends.postgres.statements import requests
from dref_django.core.commands import Add, Append, Delete, Read, Splice, Status, Take, Window, Write
from dref_django.migrations._scripts import EVERYTHING
from dref_django.testing import ManualClock
from tests.backends.postgres.conftest import OP
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

DAY = 86_400_000_000
EMPTY = bytes(8)


def take(name="key", period=DAY, limit=5):
    return [Take(name, 1, (Window(period, limit),))]


def append(record=b"x"):
    return [Append("page", record, 8000, secrets.token_bytes(8))]


def names(database, backend):
    return {name for (name,) in database.sql("SELECT name FROM dref_entry WHERE space = %s", backend.params.key_prefix)}


@pytest.mark.parametrize(
    "way", ["direct", pytest.param("behind a pooler", marks=pytest.mark.trial), "with the documented rights"]
)
def test_callers_at_once_get_each_number_and_each_place_once(make_backend, database, way, request):
    if way == "behind a pooler":
        request.getfixturevalue("behind_pgbouncer")(size=3)
    elif way != "direct":
        request.getfixturevalue("plain_role")
    backend = make_backend()
    backend.execute([Write("page", EMPTY)])
    batches = [append() + [Add("n", 1, op=OP)] * (number % 2) for number in range(40)]
    with ThreadPoolExecutor(4) as threads:
        numbers = [replies[0].data for replies in threads.map(backend.execute, batches)]
        taken = [replies[0] for replies in threads.map(backend.execute, [take(limit=25)] * 40)]
    assert sorted(numbers) == list(range(1, 41))
    assert sorted(reply.data for reply in taken if reply.status is Status.APPLIED) == list(range(25))


@pytest.fixture
def plain_role(database, made, monkeypatch):
    name = f"site_{secrets.token_hex(4)}"
    database.sql(
        f"CREATE ROLE {name} LOGIN; GRANT SELECT ON dref_meta TO {name};"
        f"GRANT SELECT, INSERT, UPDATE, DELETE ON dref_entry, dref_lease TO {name}"
    )
    monkeypatch.setitem(connections.settings[database.alias], "USER", name)
    yield
    for backend in made:
        backend.close()
    database.sql(f"DROP OWNED BY {name}; DROP ROLE {name}")


@pytest.mark.django_db(transaction=True, databases=["default", "pg"])
class TestJoined:
    @pytest.fixture
    def backend(self, make_backend):
        backend = make_backend(DATABASE_ALIAS="pg")
        backend.execute([Write("page", EMPTY)])
        return backend

    def test_append_commits_and_is_announced_with_the_transaction(self, backend, monkeypatch):
        told = []
        monkeypatch.setattr(backend.background, "post", told.extend)
        with transaction.atomic("pg"), backend.joined():
            assert backend.execute(append(b"a"))[0].data == 1
            assert backend.execute([*append(b"b"), Add("n", 1, op=OP)])[0].data == 2
            assert not told
        assert [each.splice for each in told[:2]] == [Splice(0, 8, EMPTY[1:] + end) for end in (b"\1a", b"\2b")]

    def test_rollback_takes_an_append_back_but_no_take(self, backend):
        with transaction.atomic("pg"), backend.joined():
            assert backend.execute(take())[0].data == 4
            assert backend.execute(append())[0].data == 1
            transaction.set_rollback(True, "pg")
        assert backend.execute([Read("page")])[0].data == EMPTY
        assert backend.execute(take())[0].data == 3

    def test_take_does_not_wait_for_a_reset_in_its_own_transaction(self, backend):
        backend.execute(take())
        with transaction.atomic("pg"), backend.joined():
            backend.execute([Delete("key", op=OP)])
            with pytest.raises(OwnLock, match="never joins"):
                backend.execute(take())


def test_rows_of_a_flood_go_at_their_deadline_and_no_others(make_backend, database, monkeypatch):
    monkeypatch.setattr(background, "TAKES_PERIOD", 0.0)
    monkeypatch.setattr(background, "TICK", 0.01)
    monkeypatch.setattr(background, "SWEEP_LIMIT", 7)
    backend, in_a_test = make_backend(), make_backend()
    in_a_test.clock = ManualClock()
    in_a_test.execute(take("clock stands still", period=1000))
    backend.execute([Write("expired", 1, ttl=1), Write("deleted", 1)])
    backend.execute([Delete("deleted")])
    for number in range(30):
        backend.execute(take(f"flood {number}", period=1000))

    def is_swept():
        backend.execute(take("counts"))
        return names(database, backend) == {"clock stands still", "expired", "deleted", "counts"}

    wait_until(is_swept, "the rows of the flood to go", PATIENCE)


@pytest.fixture
def tiny(postgres_server):
    """A session with tables of its own, which the planner knows to be tiny. Runs batches; all is rolled back."""

    def run(commands):
        for request in requests("s", commands, None):
            if rows := psycopg.RawCursor(connection).execute(request.sql, request.params, prepare=False).fetchall():
                break
        return request.read(rows)[0]

    with psycopg.connect(postgres_server.url) as connection, connection.transaction(force_rollback=True):
        connection.execute("CREATE SCHEMA tiny; SET search_path = tiny; SET plan_cache_mode = force_generic_plan")
        connection.execute(EVERYTHING)
        connection.execute("INSERT INTO dref_entry (space, name, data, version) VALUES ('s', 'page', %s, 1)", [EMPTY])
        connection.execute("ANALYZE dref_entry")
        yield connection, run


def test_plans_for_a_tiny_table_read_only_their_own_rows(tiny):
    connection, run = tiny
    read = (
        "SELECT sum(pg_stat_get_xact_tuples_returned(each::regclass))"
        " FROM unnest('{dref_entry, dref_entry_pkey, dref_entry_deadline}'::text[]) AS each"
    )

    def use(name):
        for commands in (take(name), take(name), [Append("page", b"x", 99)], [*append(), Add(name + "n", 1)]):
            assert run(commands)[0].status is Status.APPLIED
        connection.execute("SELECT dref_sweep_takes(0, 10)")

    use("before")
    connection.execute(
        "INSERT INTO dref_entry (space, name, version, deadline) SELECT 's', generate_series(1, 1000), 1, 2 ^ 52"
    )
    (before,) = connection.execute(read).fetchone()
    use("after")
    (after,) = connection.execute(read).fetchone()
    assert 0 < after - before < 200


def test_take_does_not_wait_for_the_disk_but_append_does(tiny):
    connection, run = tiny
    connection.execute("SET synchronous_commit = on")
    run(append())
    assert connection.execute("SHOW synchronous_commit").fetchone() == ("on",)
    run(take())
    assert connection.execute("SHOW synchronous_commit").fetchone() == ("off",)


def test_refused_take_neither_writes_nor_waits(backend, database):
    backend.execute(take(limit=1))
    with psycopg.connect(database.url) as other:
        other.execute("SELECT FROM dref_entry WHERE space = %s FOR UPDATE", [backend.params.key_prefix])
        assert backend.execute(take(limit=1))[0].status is Status.OVERFLOW

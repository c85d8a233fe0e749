"""Appends that depend on a transaction of the database, or of refs."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice

import pytest
from django.db import connections, transaction

from dref_django import Counter, DRefError, InvalidValue, Log, ValueTooLarge, backends, join_transaction
from dref_django import transaction as several
from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend
from dref_django.core.commands import Write
from dref_django.logs import catalog, writing
from tests.logs.conftest import filled, seen
from tests.support.crowd import on_threads
from tests.support.kinds import installed
from tests.support.patience import PATIENCE


@pytest.mark.django_db(transaction=True)
@pytest.mark.usefixtures("clock")
class TestOnCommit:
    def test_it_appends_at_the_commit_what_it_was_given(self):
        log, value = Log("orders"), [1]
        with transaction.atomic():
            log.on_commit().append(value)
            value.append(2)
            with transaction.atomic():
                log.on_commit().append("rolled back")
                transaction.set_rollback(True)
            assert log.read() == []
        log.on_commit().append("at once")
        assert seen(log.read()) == [[1], "at once"]

    def test_a_bad_event_is_refused_at_the_call(self):
        log = Log("orders", type=str, max_bytes=1000)
        with transaction.atomic():
            with pytest.raises(InvalidValue):
                log.on_commit().append(7)
            with pytest.raises(ValueTooLarge):
                log.on_commit().append("x" * 1000)
        assert log.read() == []

    def test_a_transaction_of_refs_refuses_a_plain_append(self):
        log = Log("orders")
        for append in log.append, lambda value: asyncio.run(log.aappend(value)):
            with several(), pytest.raises(DRefError, match=r"may run again\. Use on_commit\(\)\.append\(\)"):
                append(1)
        assert log.read() == []

    def test_a_transaction_of_refs_that_runs_again_appends_once(self):
        log, stock, attempts = Log("orders"), Counter("stock"), []

        @several
        def sell():
            attempts.append(stock.get())
            log.on_commit().append(len(attempts))
            stock.decrement()
            if len(attempts) < 3:
                backends.get_backend().execute([Write("stock", len(attempts))])

        sell()
        assert seen(log.read()) == [3]


@contextmanager
def joined():
    with transaction.atomic("pg"), join_transaction():
        yield


@pytest.mark.django_db(transaction=True, databases=["default", "pg"])
class TestJoined:
    @pytest.fixture(autouse=True)
    def _postgres(self, db, request):
        params = Params(key_prefix=request.node.name[-40:], options={"DATABASE_ALIAS": "pg"}, timeout=PATIENCE)
        with installed(PostgresBackend(params)):
            yield

    @pytest.mark.parametrize("bounds", [{"keep": 2}, {"ttl": 3600}])
    def test_nobody_else_sees_what_is_not_committed(self, bounds):
        log = filled(Log("orders", **bounds), ["before"])
        with log.follow(timeout=PATIENCE) as events, ThreadPoolExecutor() as others:
            with joined():
                filled(log, ["rolled back", *["x" * 5000] * 4])
                assert seen(log.read(last=1)) == ["x" * 5000]
                assert seen(others.submit(log.read).result()) == ["before"]
                transaction.set_rollback(True, using="pg")
            with joined():
                assert log.append("committed").number == 2
            assert seen(islice(events, 2)) == ["before", "committed"]

    def test_a_renewal_that_was_rolled_back_is_made_again(self):
        log = Log("orders", ttl=3600)
        with joined():
            filled(log, "ab")
            transaction.set_rollback(True, using="pg")
        log._run(writing.keep_alive(log._bind()))  # as a consumer does
        assert catalog.is_stored("orders")
        log.delete()

    def test_following_is_refused(self):
        with joined(), pytest.raises(DRefError, match="cannot be followed within join_transaction"):
            next(Log("orders").follow())

    def test_joined_and_plain_writers_turn_pages_without_a_deadlock(self):
        log = Log("orders", keep=12, ttl=3600)

        def write(writer):
            for _ in range(4):
                if writer % 2:
                    filled(log, ["x" * 3000] * 2)
                else:
                    with joined():
                        filled(log, ["x" * 3000] * 2)
            connections.close_all()

        on_threads(4, write)
        assert [event.position.number for event in log.read()] == list(range(21, 33))

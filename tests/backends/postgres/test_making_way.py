"""Connections end before Django creates, clones or drops a database, and none comes back before it is done."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from django.db import connections

from dref_django.backends.postgres import PostgresBackend, create_and_drop, listener, pool
from dref_django.backends.postgres import connections as ours
from dref_django.core import event_loop
from dref_django.core.commands import Acquire, Add, Notice, Patch, Status
from tests.backends.postgres.background_feed import in_background
from tests.backends.postgres.conftest import OP, Database
from tests.support.listening import until
from tests.support.patience import PATIENCE


@pytest.fixture(autouse=True)
def _with_databases(django_db_blocker: Any) -> Iterator[None]:
    with django_db_blocker.unblock():
        yield


@contextmanager
def database_change(database: Database) -> Iterator[None]:
    with connections[database.alias]._nodb_cursor():
        yield


def looks(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """What the listener was answered whenever it looked whether a change goes on."""
    answers: list[bool] = []
    goes_on = create_and_drop.goes_on

    def look() -> bool:
        answers.append(goes_on())
        return answers[-1]

    monkeypatch.setattr(create_and_drop, "goes_on", look)
    return answers


def wait_for_two_looks(answers: list[bool]) -> None:
    seen = len(answers)
    event_loop.submit(until(lambda: len(answers) > seen + 1)).result()


def no_session_is_left(database: Database) -> None:
    """The server ends a session a moment after the client has gone."""
    event_loop.submit(until(lambda: database.sessions() == 0)).result()


def test_listener_stays_away_for_as_long_as_the_change_goes_on(
    backend: PostgresBackend, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = looks(monkeypatch)
    with in_background(backend) as listening:
        backend.execute([Add("n", 1, op=OP)])
        with database_change(database), database_change(database):
            wait_for_two_looks(answers)
            no_session_is_left(database)
            assert len(listening.heard.epochs) == 1
        event_loop.submit(listening.ups(2)).result()


class TestOnOwnDatabase:
    @pytest.fixture
    def database(self, own_postgres_tables):
        """The proxy would also count the connections of an earlier test's backend on the shared database."""
        return Database(own_postgres_tables)

    def test_listener_does_not_even_try_to_connect_during_the_change(self, through, backend, database, monkeypatch):
        answers = looks(monkeypatch)
        with database_change(database), in_background(backend, ups=0):
            wait_for_two_looks(answers)
            assert through.accepted == 1, "only Django's connection"


def test_listener_that_was_connecting_makes_way_too(
    backend: PostgresBackend, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = looks(monkeypatch)
    connected, go_on = threading.Event(), threading.Event()

    async def slowly_opened(*args: Any, **kwargs: Any) -> Any:
        opened = await ours.aopen_connection(*args, **kwargs)
        connected.set()
        assert go_on.wait(PATIENCE)
        return opened

    monkeypatch.setattr(listener, "aopen_connection", slowly_opened)
    monkeypatch.setattr(listener, "CLOSE_TIMEOUT", 0)  # the loop is kept busy
    with in_background(backend, ups=0) as listening:
        assert connected.wait(PATIENCE)
        with database_change(database):
            go_on.set()
            wait_for_two_looks(answers)
            no_session_is_left(database)
            assert listening.heard.epochs == []
        event_loop.submit(listening.ups(1)).result()


def test_notifications_wait_for_as_long_as_the_change_goes_on(
    backend: PostgresBackend, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = looks(monkeypatch)
    with database_change(database):
        backend.background.post([Notice("n", 1, 0, Patch.GONE)])
        wait_for_two_looks(answers)
        no_session_is_left(database)
    assert backend.background.flush(10)


def test_change_that_was_forgotten_is_not_waited_for(
    backend: PostgresBackend, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(create_and_drop, "LONGEST_CHANGE", 0)
    with in_background(backend) as listening, database_change(database):
        event_loop.submit(listening.ups(2)).result()


def test_pool_keeps_no_connection_that_was_begun_before(
    backend: PostgresBackend, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = []

    def open_while_it_begins(*args: Any) -> Any:
        opened.append(ours.open_connection(*args))
        with database_change(database):
            return opened[-1]

    monkeypatch.setattr(pool, "open_connection", open_while_it_begins)
    assert backend.execute([Add("n", 1, op=OP)])[0].data == 1
    monkeypatch.undo()
    backend.close()
    assert opened
    event_loop.submit(until(lambda: all(connection.closed for connection, _ in opened))).result()


def test_locks_and_notifications_work_again_afterwards(backend: PostgresBackend, database: Database) -> None:
    owner = f"{backend.node_id()}/1"
    backend.execute([Acquire("a", owner, 10**7)])
    with database_change(database):
        no_session_is_left(database)
    assert backend.execute([Acquire("a", owner, 10**7)])[0].status is Status.APPLIED
    backend.execute([Add("n", 1, op=OP)])
    assert backend.background.flush(10)

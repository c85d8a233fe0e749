"""A task whose queue is a table is enqueued once, wherever the connection to the database breaks."""

from contextlib import nullcontext

import psycopg
import pytest
from django.db import connections, transaction

from dref_django import schedule
from dref_django.schedules import records, running
from dref_django.schedules.rules import Outcome
from dref_django.testing import isolate
from tests.releases.stores import conninfo
from tests.schedules.queues import outcomes, until
from tests.schedules.running import schedulers
from tests.schedules.trouble import YEAR
from tests.support.proxy import TcpProxy


class TableQueue:
    """A task as Procrastinate has it: a statement on Django's connection stores it."""

    def __init__(self, alias, database, proxy):
        self.alias, self.database, self.proxy = alias, database, proxy
        self.is_atomic = False
        self.before_first_attempt = lambda: None
        self.attempts = 0

    def defer(self):
        self.attempts += 1
        self.proxy.accept()
        if self.attempts == 1:
            self.before_first_attempt()
        with transaction.atomic(self.alias) if self.is_atomic else nullcontext():
            connections[self.alias].cursor().execute("INSERT INTO job DEFAULT VALUES")

    def run(self, **options):
        """Runs it as a schedule, and returns the outcome and the number of stored tasks."""
        schedule(every=YEAR, name="invoices", **options)(self)
        with schedulers():
            records.run_now("invoices", "ann")
            until(lambda: outcomes() not in ([], [Outcome.RUNNING]))
        return *outcomes(), self.database.execute("SELECT count(*) FROM job").fetchone()[0]


@pytest.fixture
def queue(own_postgres_tables, django_db_blocker, monkeypatch):
    monkeypatch.setattr(running, "FIRST_PAUSE", 0.01)
    settings = connections.settings[own_postgres_tables]
    with (
        psycopg.connect(conninfo(settings), autocommit=True) as database,
        TcpProxy(settings["HOST"], int(settings["PORT"])) as proxy,
        django_db_blocker.unblock(),
        isolate(),
    ):
        database.execute("CREATE TABLE job (id serial)")
        settings.update(PORT=proxy.port, OPTIONS={"sslmode": "disable", "gssencmode": "disable"})
        yield TableQueue(own_postgres_tables, database, proxy)


@pytest.mark.parametrize("statement", [b"INSERT INTO job", b"COMMIT"])
def test_run_fails_if_the_reply_is_lost(queue, statement):
    queue.is_atomic = statement == b"COMMIT"
    queue.proxy.drop_replies(statement)
    assert queue.run() == (Outcome.FAILED, 1)


def test_retry_allows_a_second_task(queue):
    queue.proxy.drop_replies(b"INSERT INTO job")
    assert queue.run(retry=True) == (Outcome.OK, 2)


def test_database_that_is_down_is_tried_again(queue):
    queue.before_first_attempt = queue.proxy.refuse
    assert queue.run() == (Outcome.OK, 1)
    assert queue.attempts == 2


def test_connection_that_broke_earlier_is_tried_again(queue):
    def connect_and_cut():
        connections[queue.alias].ensure_connection()
        queue.proxy.cut()

    queue.before_first_attempt = connect_and_cut
    assert queue.run() == (Outcome.OK, 1)
    assert queue.attempts == 2


def test_statement_that_the_database_rejects_is_tried_again(queue):
    def time_out():
        connections[queue.alias].cursor().execute("SET statement_timeout = 1; SELECT pg_sleep(10)")

    queue.before_first_attempt = time_out
    assert queue.run() == (Outcome.OK, 1)

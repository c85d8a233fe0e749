"""`atomic=True`: the handler's writes happen exactly once. Also the database connections of handlers."""

import secrets
import threading
from dataclasses import replace

import pytest
from asgiref.sync import sync_to_async
from django.db import IntegrityError, connections, transaction

from dref_django.locks.inspection import break_lock
from dref_django.logs.consumers import operations
from dref_django.logs.consumers.declared import consumers
from dref_django.logs.consumers.testing import consume
from tests.backends.postgres.conftest import Database
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import host, reported, state, until
from tests.management.conftest import dref
from tests.support.children import Child
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE


class Invoices:
    """A table in the database that has the log."""

    def __init__(self, alias):
        self.alias, self.database, self.table = alias, Database(alias), f"invoices_{secrets.token_hex(4)}"
        self.database.sql(f"CREATE TABLE {self.table} (id serial, value int NOT NULL)")

    def sql(self, statement, *params):
        with connections[self.alias].cursor() as cursor:
            cursor.execute(statement, params or None)

    def add(self, value):
        self.sql(f"INSERT INTO {self.table} (value) VALUES (%s)", value)  # noqa: S608

    def values(self):
        return [value for (value,) in self.database.sql(f"SELECT value FROM {self.table} ORDER BY id")]  # noqa: S608


@pytest.fixture
def backend(request):
    with installed(make("postgres", request)) as backend:
        yield backend


@pytest.fixture
def invoices(backend, postgres_tables, django_db_blocker):
    with django_db_blocker.unblock():
        invoices = Invoices(postgres_tables)
        yield invoices
        connections[postgres_tables].close()
        del connections[postgres_tables]
        invoices.database.sql(f"DROP TABLE {invoices.table}")


def test_every_kind_of_rollback_is_tried_again_and_writes_once(invoices, orders):
    def swallow():
        with pytest.raises(IntegrityError), transaction.atomic(using=invoices.alias, savepoint=False):
            invoices.add(None)

    def fail_at_commit():
        invoices.sql("CREATE TEMP TABLE once (n int UNIQUE INITIALLY DEFERRED); INSERT INTO once VALUES (1), (1)")

    mishaps = {
        1: lambda: 1 / 0,
        2: lambda: transaction.set_rollback(True, using=invoices.alias),
        3: swallow,
        4: fail_at_commit,
        5: lambda: invoices.sql("SELECT pg_terminate_backend(pg_backend_pid())"),
    }

    @filled(orders, range(7)).consumer("billing", atomic=True, tries=2, backoff=0.001)
    def bill(event):
        invoices.add(event.value)
        mishaps.pop(event.value, lambda: None)()

    assert dref("consume", "--drain").code == 0
    assert (invoices.values(), state(orders).failures, state(orders).aside) == ([*range(7)], 5, 0)


def test_a_hook_that_fails_after_the_commit_does_not_repeat_the_event(invoices, orders, caplog):
    @filled(orders, [1, 2]).consumer("billing", atomic=True, tries=1)
    def bill(event):
        invoices.add(event.value)
        transaction.on_commit(lambda: 1 / 0, using=invoices.alias)

    assert dref("consume", "--drain").code == 0
    assert (invoices.values(), state(orders).aside) == ([1, 2], 0)
    assert ["hook has failed, and is not repeated" in each for each in reported(caplog, "failed")] == [True, True]


@pytest.mark.parametrize("tries", [1, None])
@pytest.mark.parametrize("kind", ["postgres", "memory"])
def test_consume_goes_on_with_the_next_event_after_a_hook_has_failed(invoices, orders, settings, request, kind, tries):
    del settings.DREF_BACKEND
    settings.DREF_BACKENDS = {"default": {"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": invoices.alias}}}
    with installed(make(kind, request)):

        @filled(orders, [1, 2, 3]).consumer("billing", atomic=True, tries=tries)
        def bill(event):
            invoices.add(event.value)
            if event.value == 1:
                transaction.on_commit(lambda: 1 / 0, using=invoices.alias)

        with pytest.raises(ZeroDivisionError):
            consume(bill)
        assert consume(bill) == 2
        assert (invoices.values(), state(orders).failures) == ([1, 2, 3], 0)


def test_a_deposed_holder_rolls_back(invoices, orders):
    entered, go_on = threading.Event(), threading.Event()

    @filled(orders, [1, 2]).consumer("billing", atomic=True, backoff=0.001)
    def frozen(event):
        invoices.add(event.value)
        entered.set()
        go_on.wait(PATIENCE)

    with host() as first:
        assert entered.wait(PATIENCE)
        break_lock("dref.consumer:orders:billing", kind="election")
        with host([replace(consumers()[0], handler=lambda event: invoices.add(event.value))]):
            until(lambda: state(orders).lag == 0)
            go_on.set()
            first.stop()
            until(lambda: not first.busy)
    assert (invoices.values(), state(orders).position.number) == ([1, 2], 2)


def test_an_event_that_is_skipped_while_it_runs_is_written_only_by_its_retry(invoices, orders):
    skips = [1]

    @filled(orders, [1, 2]).consumer("billing", atomic=True)
    def bill(event):
        invoices.add(event.value)
        if skips:
            operations.skip(orders, "billing")
            skips.clear()

    assert (dref("consume", "--drain").code, invoices.values()) == (0, [2])
    operations.retry(orders, "billing")
    assert (dref("consume", "--drain").code, invoices.values(), state(orders).aside) == (0, [2, 1], 0)


@pytest.mark.parametrize("kind", ["plain", "atomic", "async"])
def test_the_connection_is_kept_while_events_wait_and_no_longer(invoices, orders, kind):
    sessions = []

    def bill(event):
        invoices.add(event.value)
        sessions.append(connections[invoices.alias].connection)

    handler = sync_to_async(bill) if kind == "async" else bill
    filled(orders, range(5)).consumer("billing", atomic=kind == "atomic")(handler)
    with host():
        until(lambda: len(sessions) == 5 and sessions[-1].closed)
        orders.append(5)
        until(lambda: len(sessions) == 6 and sessions[-1].closed)
    assert (len(set(sessions[:5])), invoices.values()) == (1, [*range(6)])


def test_a_transaction_that_one_event_has_left_open_does_not_take_the_next(invoices, orders):
    @filled(orders, [1, 2]).consumer("billing")
    def bill(event):
        if event.value == 1:
            transaction.set_autocommit(False, using=invoices.alias)
        invoices.add(event.value)

    assert (dref("consume", "--drain").code, invoices.values()) == (0, [2])


@pytest.mark.parametrize("is_async", [False, True])
def test_a_connection_that_one_event_has_lost_does_not_fail_the_next(invoices, orders, is_async):
    def bill(event):
        invoices.add(event.value)
        invoices.database.sql(
            "SELECT pg_terminate_backend(%s, 60000)", connections[invoices.alias].connection.info.backend_pid
        )

    filled(orders, [1, 2, 3]).consumer("billing")(sync_to_async(bill) if is_async else bill)
    assert (dref("consume", "--drain").code, invoices.values()) == (0, [1, 2, 3])


def test_it_can_be_tested_within_a_transaction_that_never_commits(invoices, orders):
    @orders.consumer("billing", atomic=True)
    def bill(event):
        invoices.add(event.value)

    with transaction.atomic(using=invoices.alias):
        assert [consume(bill) for value in (1, 2) if orders.append(value)] == [1, 1]
        transaction.set_rollback(True, using=invoices.alias)


KILLED = """
import os, signal
from django.core.management import call_command
from django.db import connections, transaction

@Log("orders", type=int).consumer("billing", atomic=True, backoff=0.001)
def bill(event):
    with connections["{alias}"].cursor() as cursor:
        cursor.execute("INSERT INTO {table} (value) VALUES (%s)", [event.value])
    if event.value == {value}:
        {when}(lambda: os.kill(os.getpid(), signal.SIGKILL), using="{alias}")

def now(function, using):
    function()

call_command("dref", "consume", "--drain")
"""


@pytest.mark.trial
def test_processes_that_are_killed_before_and_after_the_commit_write_once(backend, invoices, orders):
    filled(orders, range(10))
    for value, when, code in [(3, "now", -9), (6, "transaction.on_commit", -9), (None, "now", 0)]:
        with Child(KILLED.format(alias=invoices.alias, table=invoices.table, value=value, when=when), backend) as child:
            assert child.ends() == code
    assert invoices.values() == [*range(10)]

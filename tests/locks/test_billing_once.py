"""The fencing guide's `bill()` creates one invoice, wherever a second holder of the lock interrupts it."""

import itertools
from contextlib import closing, contextmanager, nullcontext

import psycopg
import pytest
from django.db import OperationalError, connection, connections, models
from django.db.utils import ConnectionHandler
from django.test.utils import isolate_apps

from dref_django import FencedModel, fence, lock
from dref_django.locks.inspection import break_lock
from tests.recipes.manual import example
from tests.recipes.races import Pause, watch_rows
from tests.support.on_mysql import new_database
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("scripted", "clock")  # the clock stands, so the first holder never finds out


@contextmanager
def default_database(database):
    """Makes `database` the default one in this thread."""
    before = connections["default"]
    with closing(ConnectionHandler({"default": database})["default"]) as own:
        connections["default"] = own
        try:
            yield
        finally:
            connections["default"] = before


@isolate_apps("tests.app")
def create_shop():
    """Creates the tables, and returns the model of orders and the guide's function."""

    class Order(FencedModel):
        state = models.CharField(max_length=20, default="new")

        class Meta:
            app_label = "app"

    class Invoice(FencedModel):
        order = models.ForeignKey(Order, models.CASCADE)

        class Meta:
            app_label = "app"

    with connection.schema_editor() as editor:
        editor.create_model(Order)
        editor.create_model(Invoice)
    names = {"Order": Order, "Invoice": Invoice}
    exec(example("docs/guide/fencing.md", "def bill("), names)  # noqa: S102
    return Order, names["bill"]


@pytest.fixture(params=[pytest.param(fence, marks=pytest.mark.trial), nullcontext], ids=["fenced", "unfenced"])
def interrupt_everywhere(request, in_thread, django_db_blocker):
    """Bills an order twice for each point of `bill()`, checks that it has one invoice, and returns the errors.

    The first holder resumes when the second has finished, or waits. `watch(pause)` is called before the second starts,
    and returns a function that tells whether it waits.
    """

    def hold_and_bill(database, bill, order, wrapper):
        held = lock(f"order:{order.pk}").acquire()
        try:
            with default_database(database), connection.execute_wrapper(wrapper), request.param(held):
                bill(order.pk)
        except OperationalError as error:
            return str(error)
        finally:
            held.release_soon()
        return None

    def interrupt(database, bill, order, pause, watch):
        first = in_thread(hold_and_bill, database, bill, order, pause)
        try:
            wait_until(lambda: pause.reached.is_set() or first.done(), "the first holder to stop", PATIENCE)
            break_lock(f"order:{order.pk}")
            is_blocked = watch(pause)
            start = Pause(0)
            start.resumed.set()
            second = in_thread(hold_and_bill, database, bill, order, start)
            assert start.reached.wait(PATIENCE)
            wait_until(lambda: second.done() or is_blocked(), "the second holder to end or wait", PATIENCE)
        finally:
            pause.resumed.set()
        return {first.result(PATIENCE), second.result(PATIENCE)} - {None}

    def run(database, watch):
        errors = set()
        with django_db_blocker.unblock(), default_database(database):
            model, bill = create_shop()
            for point in itertools.count():
                order = model.objects.create()
                pause = Pause(point)
                errors |= interrupt(database, bill, order, pause, watch)
                assert order.invoice_set.count() == 1, f"at point {point}"
                if not pause.reached.is_set():
                    break
        assert point >= 6
        return errors

    return run


def watch_database(_):
    return watch_rows()


def sqlite(folder, **options):
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": folder / "db", "OPTIONS": options}


def test_on_postgres(interrupt_everywhere, own_postgres_tables):
    assert not interrupt_everywhere(connections.settings[own_postgres_tables], watch_database)


@pytest.mark.only_mysql
@pytest.mark.parametrize("level", ["read committed", "repeatable read"])
def test_on_mysql(interrupt_everywhere, level):
    database = {**new_database(), "OPTIONS": {"isolation_level": level}}
    assert not interrupt_everywhere(database, watch_database)


@pytest.mark.trial
def test_with_repeatable_read_the_second_holder_can_fail(interrupt_everywhere, own_postgres_tables):
    options = {"isolation_level": psycopg.IsolationLevel.REPEATABLE_READ}
    database = {**connections.settings[own_postgres_tables], "OPTIONS": options}
    (error,) = interrupt_everywhere(database, watch_database)
    assert "could not serialize" in error


@pytest.mark.trial
def test_on_sqlite_with_immediate_transactions(interrupt_everywhere, tmp_path):
    database = sqlite(tmp_path, transaction_mode="IMMEDIATE", timeout=PATIENCE)
    assert not interrupt_everywhere(database, lambda pause: lambda: pause.is_in_transaction)


@pytest.mark.trial
@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
def test_on_sqlite_with_deferred_transactions_a_holder_can_fail(interrupt_everywhere, tmp_path, journal):
    database = sqlite(tmp_path, init_command=f"PRAGMA journal_mode={journal}", timeout=0)
    assert interrupt_everywhere(database, lambda _: lambda: False) == {"database is locked"}

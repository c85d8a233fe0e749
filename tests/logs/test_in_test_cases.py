"""Logs in a project's tests on the postgres backend, which stays in place there."""

import pytest
from django.db import connections, transaction

from dref_django import Log, join_transaction
from dref_django.backends import get_backend
from dref_django.backends.postgres.join_transaction import OwnLock
from dref_django.core.commands import Scan
from dref_django.core.names import GROUP_SEPARATOR, LOGS
from dref_django.logs.consumers.testing import consume
from dref_django.testing.rollback import rolled_back
from tests.logs.conftest import filled, seen
from tests.logs.consumers.conftest import _own_consumers, billing, state  # noqa: F401

pytestmark = pytest.mark.django_db(databases=["default", "pg"])


@pytest.fixture
def orders(settings, request):
    del settings.DREF_TEST_BACKEND
    settings.DREF_BACKEND = {
        "BACKEND": "postgres",
        "KEY_PREFIX": request.node.name[-40:],
        "OPTIONS": {"DATABASE_ALIAS": "pg"},
    }
    return Log("orders", type=int)


def pay(orders, number, *, fails=False):
    with transaction.atomic(using="pg"), join_transaction():
        orders.append(number)
        transaction.set_rollback(fails, using="pg")


@pytest.mark.parametrize("atomic", [False, True])
def test_a_joined_append_reaches_readers_and_consumers(orders, atomic):
    bill = billing(orders, atomic=atomic)
    pay(orders, 1)
    pay(orders, 2, fails=True)
    assert consume(bill) == 1
    orders.append(3)
    assert (seen(orders.read()), consume(bill), bill.handled, state(orders).lag) == ([1, 3], 1, [1, 3], 0)


def test_it_does_not_before_the_end_of_its_own_transaction(orders):
    with transaction.atomic(using="pg"):
        pay(orders, 1)
        assert orders.read() == []
        with pytest.raises(OwnLock):
            orders.append(2)


def test_each_test_finds_only_the_events_of_its_class(orders):
    bill = billing(orders)
    with rolled_back():
        orders.append(1)
        for _ in range(2):
            with rolled_back():
                assert consume(filled(orders, [2])) == 2
    assert (bill.handled, orders.read(), state(orders).position) == ([1, 2, 1, 2], [], None)


def test_a_database_that_is_not_for_tests_is_neither_changed_nor_set_back(orders, monkeypatch):
    orders.append(1)
    with monkeypatch.context() as patch:
        patch.setitem(connections["pg"].settings_dict["TEST"], "NAME", "another")
        with rolled_back():
            orders.append(2)
            assert seen(orders.read()) == [2]
    assert seen(orders.read()) == [1]
    orders.delete()


def test_a_scan_of_the_log_finds_what_a_joined_append_has_written(orders):
    pay(orders, 1)
    assert get_backend().execute([Scan(f"{LOGS}:orders{GROUP_SEPARATOR}")])[0].page

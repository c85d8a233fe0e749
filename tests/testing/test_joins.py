"""A `TestCase` sees what the tested code has written in `join_transaction()`, although it never commits."""

import asyncio

import pytest
from django.db import DatabaseError, connections, transaction

from dref_django import Counter, join_transaction
from dref_django.backends.postgres.join_transaction import OwnLock

pytestmark = pytest.mark.django_db(databases=["default", "pg"])


@pytest.fixture
def sold(settings, request):
    """A counter that the tested code has incremented once."""
    del settings.DREF_TEST_BACKEND
    options = {"DATABASE_ALIAS": "pg"}
    settings.DREF_BACKEND = {"BACKEND": "postgres", "KEY_PREFIX": request.node.name[-40:], "OPTIONS": options}
    counter = Counter("sold")
    with transaction.atomic(using="pg"), join_transaction():
        counter.increment()
        transaction.on_commit(lambda: None, using="pg")  # the project has hooks of its own
    return counter


def test_the_ref_can_be_read_and_changed_afterwards(sold):
    assert sold.get() == 1
    with transaction.atomic(using="pg"):
        assert (sold.increment(), sold.increment(), sold.get()) == (2, 3, 3)


def test_an_open_transaction_locks_the_ref_as_on_the_site(sold):
    with transaction.atomic(using="pg"):
        with join_transaction():
            sold.increment()
        with pytest.raises(OwnLock):
            sold.increment()
        transaction.set_rollback(True, using="pg")
    assert sold.get() == 1


def test_an_event_loop_reads_the_committed_value(sold):
    assert asyncio.run(sold.aget()) == 0


def test_a_broken_transaction_reads_the_committed_value(sold):
    with transaction.atomic(using="pg"):
        with pytest.raises(DatabaseError), connections["pg"].cursor() as cursor:
            cursor.execute("SELECT 1 / 0")
        assert sold.get() == 0
        transaction.set_rollback(True, using="pg")
        assert sold.get() == 0


def test_a_transaction_that_is_marked_for_rollback_reads_the_committed_value(sold):
    with transaction.atomic(using="pg"):
        transaction.set_rollback(True, using="pg")
        assert sold.get() == 0


def test_another_ref_is_committed_at_once(sold):
    assert Counter("other").increment() == asyncio.run(Counter("other").aget()) == 1


@pytest.mark.parametrize("reason", ["isolation is off", "not a test database"])
def test_the_committed_value_is_read_if_later_tests_could_keep_the_other(sold, monkeypatch, reason):
    with monkeypatch.context() as patch:
        if reason == "isolation is off":
            patch.setattr("dref_django.backends.settings.is_replaced_in_tests", lambda: False)
        else:
            patch.setitem(connections["pg"].settings_dict["TEST"], "NAME", "another")
        assert sold.get() == 0

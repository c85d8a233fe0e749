"""`join_transaction()` on a real PostgreSQL. An outage ends Django's connection, and with it the transaction."""

import secrets
from contextlib import suppress

import psycopg
import pytest
from django.db import Error, connections
from django.db.transaction import atomic

from dref_django import Counter, DRef, Flag, Log, OutcomeUnknown, Unavailable, join_transaction, transaction
from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend
from tests.faults.sweep.outages import Interruptible, Outage
from tests.fields.shop.models import Author
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "pg"])

CHANGES = {
    "refs": lambda: (Counter("sold").increment(ceiling=9), DRef("note", "", history=5).update(str.title)),
    "transaction": transaction(lambda: Counter("sold").increment()),
    "roll_out": lambda: Flag("sale").roll_out(percent=50),
    "append": lambda: Log("events").append("new"),
    "delete": lambda: Log("events").delete(),
}


class InterruptiblePostgres(Interruptible, PostgresBackend):
    supports_bounds = True
    outages = (
        Outage("the connection ends before a request", is_applied=False),
        Outage("the connection ends after a request", is_applied=True),
    )

    def __init__(self):
        options = {"DATABASE_ALIAS": "pg"}
        super().__init__(Params(key_prefix=f"test-{secrets.token_hex(6)}", options=options, timeout=PATIENCE))

    def execute(self, commands, **options):
        if not self.is_next_to_fail(commands):
            return super().execute(commands, **options)
        if not self.outage.is_applied:
            end_connection()
        replies = super().execute(commands, **options)
        end_connection()
        return replies


def end_connection():
    with suppress(psycopg.OperationalError):
        connections["pg"].connection.execute("SELECT pg_terminate_backend(pg_backend_pid())")


def prepare():
    Author.objects.using("pg").all().delete()
    Log("events").append("old")


def state():
    refs = Counter("sold").get(), Flag("sale").state(), Log("events").info().count
    return Author.objects.using("pg").count(), refs


@pytest.mark.parametrize("change", CHANGES)
def test_rows_and_refs_commit_together(sweep, change):
    def sell():
        try:
            with atomic("pg"), join_transaction():
                Author.objects.using("pg").create()
                CHANGES[change]()
        except Error as error:
            raise Unavailable("the COMMIT has failed") from error
        except OutcomeUnknown as error:
            raise AssertionError("the transaction is known to be rolled back") from error

    sweep.make_backend = InterruptiblePostgres
    sweep(sell, state, prepare)

"""A task that outlives its own joined transaction waits for a later one, as any other caller does."""

import contextvars
import secrets
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import psycopg
import pytest
from asgiref.sync import async_to_sync
from django.db import connections, transaction

from dref_django.backends.base import Params
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.backends.postgres import PostgresBackend
from dref_django.backends.postgres.join_transaction import OwnLock
from dref_django.core.commands import Add
from tests.backends.postgres.conftest import Database
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "pg"])

WAITING = "SELECT 1 FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"


@pytest.fixture
def backend(db):
    params = Params(key_prefix=f"test-{secrets.token_hex(6)}", options={"DATABASE_ALIAS": "pg"}, timeout=PATIENCE)
    with closing(PostgresBackend(params)) as made:
        yield made


def sale():
    return [Add("sold", 1, op=new_idempotency_key())]


@contextmanager
def selling(backend):
    with transaction.atomic("pg"):
        with backend.joined():
            backend.execute(sale())
        yield


def is_anyone_waiting():
    with psycopg.connect(Database("pg").url) as connection:
        return connection.execute(WAITING).fetchone() is not None


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
@pytest.mark.parametrize("has_new_connection", [False, True], ids=["reused thread", "reused thread id"])
def test_task_waits_for_a_later_transaction_of_the_same_thread(backend, has_new_connection, is_async):
    execute = async_to_sync(backend.aexecute) if is_async else backend.execute

    def serve_two_requests(elsewhere):
        with selling(backend):
            pass
        of_task = contextvars.copy_context()
        if has_new_connection:
            connections["pg"].close()
            del connections["pg"]
        with closing(connections["pg"]), selling(backend):
            task = elsewhere.submit(of_task.run, execute, sale())
            wait_until(lambda: task.done() or is_anyone_waiting(), "the task's wait", PATIENCE)
        return task.result()

    with ThreadPoolExecutor(1) as server, ThreadPoolExecutor(1) as elsewhere:
        (reply,) = server.submit(serve_two_requests, elsewhere).result()
    assert reply.data == 3


def test_task_of_an_open_transaction_still_raises_after_another_block_has_joined_it(backend):
    with selling(backend), ThreadPoolExecutor(1) as elsewhere:
        of_task = contextvars.copy_context()
        with selling(backend), pytest.raises(OwnLock):
            elsewhere.submit(of_task.run, backend.execute, sale()).result()

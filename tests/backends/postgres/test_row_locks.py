"""Two batches that overlap on the server have the outcome of one after the other."""

import secrets
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from dref_django.backends.postgres.statements import requests, shared_statement
from dref_django.core.commands import (
    Acquire,
    Add,
    AddWithin,
    Append,
    Check,
    Delete,
    Inspect,
    Read,
    Release,
    Status,
    Take,
    Window,
    Write,
)
from dref_django.core.store.store import Store
from tests.backends.postgres.batches import NOW, TTL, execute
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

PAGES = [[Write("a", bytes(8)), Write("b", bytes(8))]]
FREE_LEASE = [[Acquire("a", "earlier/1", TTL)], [Release("a", "earlier/1")]]
WRITES = [Write(name, 1, op=b"writing.") for name in "ba"]
DELETES = [Delete(name, op=b"deleting") for name in "ab"]
TAKE = [Take("a", 1, (Window(TTL, 2),))]


def acquire(owner, wait):
    return [Acquire("a", owner, TTL, wait)]


RACES = {  # the batches before, the first one, and the second one
    "free lock": (FREE_LEASE, acquire("one/1", TTL), acquire("two/1", TTL)),
    "free lock, without waiting": (FREE_LEASE, acquire("one/1", 0), acquire("two/1", 0)),
    "new lock": ([], acquire("one/1", TTL), acquire("two/1", TTL)),
    "compare-and-set": (PAGES, [Write("a", 1, NOW)], [Write("a", 2, NOW)]),
    "new value": ([], [Add("a", 1)], [Add("a", 1)]),
    "last item": ([[Write("a", 1)]], [AddWithin("a", -1, floor=0)], [AddWithin("a", -1, floor=0)]),
    "returned item": ([[Write("a", 0)]], [Add("a", 1)], [AddWithin("a", -1, floor=0)]),
    "deleted stock": ([[Write("a", 1)]], [Delete("a")], [AddWithin("a", -1, floor=0)]),
    "removed expiry": ([[Write("a", 1, ttl=TTL)]], [Write("a", 1)], [AddWithin("a", 1, expiring=True)]),
    "new values in bulk": ([], WRITES, WRITES),
    "deletion of new values in bulk": ([[Write("a", 1)]], WRITES, DELETES),
    "two deletions in bulk": (PAGES, DELETES, DELETES),
    "values in bulk after their deletion": ([[Write("a", 1)]], DELETES, WRITES),
    "append": (PAGES, [Append("a", b"1", 99)], [Append("a", b"2", 99)]),
    "take": ([TAKE], TAKE, TAKE),
    "first take": ([], TAKE, TAKE),
    "each checks what the other writes": (PAGES, [Check("a", NOW), Write("b", 1)], [Check("b", NOW), Write("a", 1)]),
    "the same with new values": ([], [Check("a", 0), Write("b", 1)], [Check("b", 0), Write("a", 1)]),
    "the same with appends": (PAGES, [Check("a", NOW), Append("b", b"", 99)], [Check("b", NOW), Append("a", b"", 99)]),
    "a check that a new value is absent": (PAGES, [Write("c", 1)], [Check("c", 0), Write("a", 1)]),
    "that check with an append": (PAGES, [Write("c", 1)], [Check("c", 0), Append("a", b"", 99)]),
}


@pytest.fixture
def connections(database):
    with psycopg.connect(database.url) as one, psycopg.connect(database.url) as two:
        yield one, two


def overlapping(one, two, function):
    """Calls the function, which uses `two`, and commits `one` only when that call waits for it or has ended."""
    blockers = f"SELECT unnest(pg_blocking_pids({two.info.backend_pid}))"
    with ThreadPoolExecutor() as threads:
        call = threads.submit(function)
        try:
            wait_until(lambda: call.done() or one.execute(blockers).fetchall(), "the second batch", PATIENCE)
        finally:
            one.commit()
    return call.result()


@pytest.mark.parametrize("race", RACES)
def test_second_batch_sees_what_the_first_has_not_yet_committed(connections, race):
    before, first, second = RACES[race]
    one, two = connections
    space = secrets.token_hex(6)
    store = Store()
    execute(one, f"!{space}", [Write(name, 7) for name in "abc"])  # another site, whose rows come first
    for batch in [[Write("!", 7)], *before]:
        assert execute(one, space, batch) == store.apply(batch, NOW)[0]
    one.commit()
    assert execute(one, space, first) == store.apply(first, NOW)[0]
    assert overlapping(one, two, lambda: execute(two, space, second)) == store.apply(second, NOW)[0]
    if len(second) > 1:  # a third batch must wait as well
        unlocked = "SELECT name FROM dref_entry WHERE space = %s AND name = ANY (%s) FOR UPDATE SKIP LOCKED"
        assert not one.execute(unlocked, [space, [command.name for command in second]]).fetchall()
    for batch in ([Read("a"), Read("b")], [Inspect("a")]):
        assert execute(two, space, batch) == store.apply(batch, NOW)[0]


def test_bounded_add_does_not_insert_a_row_that_is_being_collected(connections):
    one, two = connections
    space = secrets.token_hex(6)
    execute(one, space, [Write("a", 1)])
    one.commit()
    one.execute("DELETE FROM dref_entry WHERE space = %s", [space])
    (reply,) = overlapping(one, two, lambda: execute(two, space, [AddWithin("a", 1)]))
    assert (reply.status, reply.data) == (Status.CONFLICT, None)


def test_bounded_add_refuses_a_value_that_expires_while_it_waits_for_the_row(connections):
    one, two = connections
    space = secrets.token_hex(6)
    execute(one, space, [Write("a", 1)])
    one.execute("UPDATE dref_entry SET deadline = dref_now(NULL) + 100000 WHERE space = %s", [space])
    one.commit()
    lock_and_check = "SELECT deadline < dref_now(NULL) FROM dref_entry WHERE space = %s FOR UPDATE"
    one.execute(lock_and_check, [space])
    add = next(requests(space, [AddWithin("a", 1)], None))
    with ThreadPoolExecutor() as threads:
        call = threads.submit(psycopg.RawCursor(two).execute, add.sql, add.params)
        try:
            wait_until(lambda: one.execute(lock_and_check, [space]).fetchone()[0], "the expiry", PATIENCE)
        finally:
            one.rollback()
    assert call.result().fetchall() == []


@pytest.mark.parametrize("after", [[], [*acquire("waiter/1", TTL), Release("a", "one/1")]], ids=["held", "awaited"])
def test_shared_acquisition_does_not_get_a_lock_whose_row_is_being_inserted(connections, after):
    one, two = connections
    space = secrets.token_hex(6)
    execute(one, space, [*acquire("one/1", 0), *after])
    sql, params = shared_statement(space, acquire("two/1", 0), 0)
    patient = sql.replace("'lock_timeout', '10'", "'lock_timeout', '0'")  # as if the commit came within these 10 ms
    assert overlapping(one, two, lambda: psycopg.RawCursor(two).execute(patient, params).fetchall()) == []

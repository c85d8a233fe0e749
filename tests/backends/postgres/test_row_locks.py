"""Two batches that overlap on the server have the outcome of one after the other."""

import secrets
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from dref_django.backends.postgres.statements import LeaseSession, requests
from dref_django.core.commands import (
    LEASE_COMMANDS,
    Acquire,
    Add,
    Append,
    Check,
    Inspect,
    Read,
    Release,
    Take,
    Window,
    Write,
)
from dref_django.core.store import Store
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

NOW = 2**52  # later than the true clock, so that no garbage collection interferes
TTL = 60_000_000
PAGES = [[Write("a", bytes(8)), Write("b", bytes(8))]]
FREE_LEASE = [[Acquire("a", "earlier/1", TTL)], [Release("a", "earlier/1")]]
TAKE = [Take("a", 1, (Window(TTL, 2),))]


def acquire(owner, wait):
    return [Acquire("a", owner, TTL, wait)]


RACES = {  # the batches before, the first one, and the second one
    "free lock": (FREE_LEASE, acquire("one/1", TTL), acquire("two/1", TTL)),
    "free lock, without waiting": (FREE_LEASE, acquire("one/1", 0), acquire("two/1", 0)),
    "new lock": ([], acquire("one/1", TTL), acquire("two/1", TTL)),
    "compare-and-set": (PAGES, [Write("a", 1, NOW)], [Write("a", 2, NOW)]),
    "new value": ([], [Add("a", 1)], [Add("a", 1)]),
    "append": (PAGES, [Append("a", b"1", 99)], [Append("a", b"2", 99)]),
    "take": ([TAKE], TAKE, TAKE),
    "first take": ([], TAKE, TAKE),
    "each checks what the other writes": (PAGES, [Check("a", NOW), Write("b", 1)], [Check("b", NOW), Write("a", 1)]),
    "the same with new values": ([], [Check("a", 0), Write("b", 1)], [Check("b", 0), Write("a", 1)]),
    "the same with appends": (PAGES, [Check("a", NOW), Append("b", b"", 99)], [Check("b", NOW), Append("a", b"", 99)]),
    "the same with a new value and an append": (PAGES, [Write("c", 1)], [Check("c", 0), Append("a", b"", 99)]),
}


def execute(connection, space, commands):
    """As the backend does, but in the connection's transaction, and without a limit on the wait for a row."""
    session = LeaseSession(0, "node/", "channel") if isinstance(commands[0], LEASE_COMMANDS) else None
    for request in requests(space, commands, NOW, session):
        if rows := psycopg.RawCursor(connection).execute(request.sql, request.params).fetchall():
            break
    return request.read(rows)[0]


@pytest.mark.parametrize("race", RACES)
def test_second_batch_sees_what_the_first_has_not_yet_committed(database, race):
    before, first, second = RACES[race]
    space = secrets.token_hex(6)
    store = Store()
    with (
        psycopg.connect(database.url, autocommit=True) as two,
        ThreadPoolExecutor() as threads,
        psycopg.connect(database.url) as one,
    ):
        for batch in before:
            assert execute(two, space, batch) == store.apply(batch, NOW)[0]
        assert execute(one, space, first) == store.apply(first, NOW)[0]
        blockers = f"SELECT unnest(pg_blocking_pids({two.info.backend_pid}))"
        racing = threads.submit(execute, two, space, second)
        wait_until(lambda: racing.done() or one.execute(blockers).fetchall(), "the second batch", PATIENCE)
        one.commit()
        assert racing.result(PATIENCE) == store.apply(second, NOW)[0]
        for batch in ([Read("a"), Read("b")], [Inspect("a")]):
            assert execute(two, space, batch) == store.apply(batch, NOW)[0]

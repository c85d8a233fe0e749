"""The fast statements of a restore have the effect of dref_batch(), and lock their rows in the same order."""

import random
import secrets
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from dref_django.backends.postgres.restore_batches import restore_statement
from dref_django.backups.unfinished import MARKER
from dref_django.core.commands import ABSENT, Check, Delete, Expire, Read, Write
from dref_django.core.store.store import Store
from tests.backends.postgres.batches import NOW, TTL, execute
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

NAMES = ("a", "b", "y", "z")  # two come before the marker
KINDS = {
    "writes": lambda name, ttl: Write(name, 1, None, ttl, secrets.token_bytes(8)),
    "missing": lambda name, ttl: Write(name, b"x", ABSENT, ttl, secrets.token_bytes(8)),
    "deletes": lambda name, ttl: Delete(name, op=secrets.token_bytes(8)),
}


@pytest.mark.parametrize("way", ["sync", "async"])
async def test_random_batches_have_the_replies_and_notices_of_the_store(backend, monkeypatch, way):
    chance, store, told = random.Random(way), Store(), []
    monkeypatch.setattr(backend, "announce", told.extend)
    now, versions = NOW, [1]
    for _ in range(150):
        now += chance.choice((0, 1, 100))
        change = KINDS[chance.choice(list(KINDS))]
        changes = [change(name, chance.choice((None, 50, TTL))) for name in chance.sample(NAMES, chance.randint(1, 3))]
        ours = [Check(MARKER, versions[-1]), *changes]
        overtaken = [Check(MARKER, chance.choice(versions)), *changes]
        of_marker = chance.choice((Write(MARKER, 1), Write(MARKER, 2), Delete(MARKER), Expire(MARKER, 150)))
        batch = chance.choice((ours, ours, ours, overtaken, [of_marker]))
        told.clear()
        replies, events = store.apply(batch, now)
        found = backend.execute(batch, now=now) if way == "sync" else await backend.aexecute(batch, now=now)
        assert (found, told) == (replies, events), batch
        if batch == [of_marker] and replies[0].version:
            versions.append(replies[0].version)
        reads = [Read(name) for name in (*NAMES, MARKER)]
        assert backend.execute(reads, now=now) == store.apply(reads, now)[0]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("held", ["b", MARKER, "y"], ids=["b", "marker", "y"])
def test_batch_that_waits_for_a_row_holds_only_those_before_it(database, kind, held):
    """The other transaction then changes the marker if it holds that, and the batch must notice."""
    space = secrets.token_hex(6)
    names = sorted([*NAMES, MARKER])
    with psycopg.connect(database.url) as one, psycopg.connect(database.url) as two, ThreadPoolExecutor() as threads:
        execute(one, space, [Write(name, 7) for name in names])
        if kind == "missing":
            execute(one, space, [Delete(name) for name in NAMES])
        one.commit()
        lock = "SELECT name FROM dref_entry WHERE space = %s AND name = ANY (%s) ORDER BY name FOR UPDATE SKIP LOCKED"
        one.execute(lock, [space, [held]])
        batch = restore_statement(space, [Check(MARKER, NOW), *(KINDS[kind](name, TTL) for name in NAMES[::-1])], NOW)
        call = threads.submit(psycopg.RawCursor(two).execute, batch.sql, batch.params)
        try:
            blockers = f"SELECT unnest(pg_blocking_pids({two.info.backend_pid}))"
            wait_until(lambda: call.done() or one.execute(blockers).fetchall(), "the batch to wait", PATIENCE)
            assert [name for (name,) in one.execute(lock, [space, names])] == names[names.index(held) :]
            if held == MARKER:
                execute(one, space, [Write(MARKER, 8)])
        finally:
            one.commit()
        assert isinstance(call.exception(), psycopg.DataError) if held == MARKER else call.result()

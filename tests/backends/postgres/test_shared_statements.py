"""Concurrent reads and increments of one event loop share statements, and each keeps its own outcome."""

import asyncio
import time

import pytest

from dref_django import DRefError, OutcomeUnknown, Unavailable
from dref_django.backends.postgres import deadlines, sharing, statements
from dref_django.backends.postgres.connections import Prepared
from dref_django.core.commands import INT_MAX, INT_MIN, Delete, Read, Status, Write
from tests.backends.deadlines import time_limit
from tests.backends.model.bystander import Bystander
from tests.backends.postgres.concurrent_calls import NAMES, add, holding, start, values
from tests.support.listening import until
from tests.support.patience import FOR_EVER, PATIENCE


@pytest.fixture
def backend(through, make_backend, monkeypatch):
    monkeypatch.setattr(sharing, "DEADLINE_SPREAD", 1)  # a slow machine must not split a statement
    backend = make_backend()
    backend.execute([Write(name, number) for number, name in enumerate(NAMES)])
    assert backend.background.flush(PATIENCE)
    return backend


@pytest.fixture
def sent(backend, monkeypatch):
    """The statements on entries that were sent."""
    sent = []
    execute = Prepared.execute

    def record(self, sql, params):
        if params and params[0] == backend.params.key_prefix:
            sent.append(sql)
        return execute(self, sql, params)

    monkeypatch.setattr(Prepared, "execute", record)
    return sent


async def test_concurrent_calls_share_a_statement_and_get_their_own_replies(backend, make_backend, sent):
    bystander = Bystander(make_backend(key_prefix=f"other-{backend.params.key_prefix}", LOCKS="lease"), 1)
    bystander.occupy(NAMES, ["other/1"])
    assert await values(start(backend, map(add, NAMES))) == list(range(100, 120))
    assert len(sent) == 3
    assert await values(start(backend, map(Read, [*NAMES, "absent", NAMES[5]]))) == [*range(100, 120), None, 105]
    assert len(sent) == 6
    bystander.assert_unchanged()


async def test_versions_rise_after_the_clock_was_set_back(backend, database):
    database.sql("UPDATE dref_entry SET version = %s WHERE space = %s", 2**60, backend.params.key_prefix)
    assert {reply.version for reply in await asyncio.gather(*start(backend, map(add, NAMES)))} == {2**60 + 1}


async def test_lone_call_runs_its_own_statement(backend, sent):
    assert await values(start(backend, [add(NAMES[0])])) == [100]
    assert len(sent) == 1
    assert statements.ADDS not in sent


async def test_shared_increments_are_announced(backend, monkeypatch):
    before = backend.execute([Read(NAMES[-1])])[0]
    notices = []
    monkeypatch.setattr(backend.background, "post", notices.extend)
    *_, reply = await asyncio.gather(*start(backend, map(add, NAMES)))
    (notice,) = [each for each in notices if each.name == NAMES[-1]]
    assert (notice.base, notice.version, notice.data) == (before.version, reply.version, 119)


async def test_increments_of_one_name_each_get_another_sum(backend):
    found = await values(start(backend, map(add, NAMES * 3)))
    assert sorted(found) == [*range(100, 120), *range(200, 220), *range(300, 320)]


async def test_unusual_entries_get_the_replies_of_a_lone_call(backend):
    backend.execute([Write("bytes", b"x"), Write("max", INT_MAX), Write("min", INT_MIN), Write("deleted", 5)])
    backend.execute([Delete("deleted"), Write("expired", 5, ttl=1), Write("expiring", 5, ttl=10**10)])
    usual = start(backend, map(add, NAMES))
    rejected = start(backend, [add("bytes"), add("max"), add("min", -1)])
    others = start(backend, [add(name, initial=7) for name in ("absent", "deleted", "expired", "expiring")])
    assert await values(usual) == list(range(100, 120))
    statuses = [reply.status for reply in await asyncio.gather(*rejected)]
    assert statuses == [Status.WRONG_KIND, Status.OVERFLOW, Status.OVERFLOW]
    assert await values(others) == [107, 107, 107, 105]
    assert 0 < others[-1].result().left < 10**10


@pytest.mark.parametrize(("name", "error"), [("a\0b", DRefError), ("\ud800", UnicodeError)], ids=["NUL", "surrogate"])
async def test_name_that_cannot_be_stored_fails_only_its_own_call(backend, name, error):
    *good, bad = start(backend, map(add, [*NAMES, name]))
    assert await values(good) == list(range(100, 120))
    with pytest.raises(error):
        await bad


async def test_locked_row_delays_only_its_own_call(backend, database):
    async with holding(database, "SELECT FROM dref_entry WHERE name = 'name-19' FOR UPDATE"):
        *free, blocked = start(backend, map(add, NAMES))
        assert await values(free) == list(range(100, 119))
        assert not blocked.done()
    assert await values([blocked]) == [119]


async def test_call_that_is_cancelled_before_the_statement_is_sent_is_not_applied(backend, make_backend):
    single = make_backend(POOL_SIZE=1)
    place = await single.pool.atake(time.monotonic() + PATIENCE)
    tasks = start(single, map(add, NAMES))
    await asyncio.sleep(0)
    first_to_share = tasks.pop(2)
    first_to_share.cancel()
    await asyncio.wait([first_to_share])
    single.pool.give(place)
    assert await values(tasks) == [100, 101, *range(103, 120)]
    assert backend.execute([Read(NAMES[2])])[0].data == 2


async def test_call_that_is_cancelled_later_ends_after_the_statement(backend, database, sent, monkeypatch):
    monkeypatch.setattr(sharing, "FEWEST_CALLS", 1)
    monkeypatch.setattr(sharing, "AFTER_CANCELLATION", FOR_EVER)
    async with holding(database, "LOCK dref_entry"):
        cancelled, *others = start(backend, map(add, NAMES))
        await until(lambda: statements.ADDS in sent)
        cancelled.cancel()
        done, _ = await asyncio.wait([cancelled], timeout=0.02)
        assert not done
    assert await values(others) == list(range(101, 120))
    with pytest.raises(asyncio.CancelledError):
        await cancelled


async def test_each_increment_finds_its_result_after_a_lost_reply(backend, through):
    lost = through.drop_replies(NAMES[-1].encode())
    assert await values(start(backend, map(add, NAMES))) == list(range(100, 120))
    assert lost.is_set()
    assert await values(start(backend, map(Read, NAMES))) == list(range(100, 120))


async def test_lost_statement_is_sent_again_only_if_it_reads(backend, through):
    through.drop_requests(NAMES[-1].encode())
    outcomes = await asyncio.gather(*start(backend, map(add, NAMES)), return_exceptions=True)
    assert {type(outcome) for outcome in outcomes[2:]} == {OutcomeUnknown}
    lost = through.drop_requests(NAMES[-1].encode())
    assert await values(start(backend, map(Read, NAMES))) == [100, 101, *range(2, 20)]
    assert lost.is_set()


async def test_each_call_learns_that_nothing_was_changed_while_the_server_is_down(through, make_backend):
    through.refuse()
    outcomes = await asyncio.gather(*start(make_backend(timeout=0.1), map(add, NAMES)), return_exceptions=True)
    assert {type(outcome) for outcome in outcomes} == {Unavailable}


async def test_calls_do_not_join_a_statement_that_has_ended(backend, database, sent):
    async with holding(database, "SELECT FROM dref_entry WHERE name = 'name-19' FOR UPDATE"):
        blocked = start(backend, [add(NAMES[-1])])  # as on a busy server, some call is always in progress
        for _ in range(2):
            await values(start(backend, map(add, NAMES[:-1])))
    assert await values(blocked) == [119]
    assert sent.count(statements.ADDS) == 2


async def test_call_with_a_shorter_timeout_keeps_it(backend, make_backend):
    single = make_backend(POOL_SIZE=1)
    place = await single.pool.atake(time.monotonic() + PATIENCE)
    others = start(single, map(add, NAMES))
    with pytest.raises(Unavailable):
        await asyncio.create_task(single.aexecute([add("hurried")], timeout=0.02))
    single.pool.give(place)
    assert await values(others) == list(range(100, 120))


async def test_late_call_does_not_inherit_the_deadline_of_an_earlier_one(make_backend, database, monkeypatch):
    monkeypatch.setattr(sharing, "FEWEST_CALLS", 1)
    single = make_backend(POOL_SIZE=1)
    place = await single.pool.atake(time.monotonic() + PATIENCE)
    async with holding(database, "LOCK dref_entry"):
        with time_limit(single, 0.2):  # as if it had already waited for most of its time
            (early,) = start(single, [add("early")])
            await asyncio.sleep(0)
        late = start(single, [add("late")])
        await asyncio.sleep(0)
        single.pool.give(place)
        with pytest.raises(DRefError):
            await early
    assert await values(late) == [100]


async def test_statement_is_not_applied_after_all_its_calls_were_cancelled(backend, database, monkeypatch):
    monkeypatch.setattr(sharing, "FEWEST_CALLS", 1)
    for module in (sharing, deadlines):
        monkeypatch.setattr(module, "AFTER_CANCELLATION", PATIENCE)
    async with holding(database, "LOCK dref_entry"):
        tasks = start(backend, map(add, NAMES))
        await until(lambda: database.sql("SELECT FROM pg_locks WHERE NOT granted"))
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)
    assert await values(start(backend, map(Read, NAMES))) == list(range(20))


async def test_reads_go_on_if_the_program_cancels_the_task_of_their_statement(backend, monkeypatch):
    monkeypatch.setattr(sharing, "FEWEST_CALLS", 1)
    tasks = start(backend, map(Read, NAMES))
    known = asyncio.all_tasks()
    await asyncio.sleep(0)
    (statement,) = asyncio.all_tasks() - known
    statement.cancel()
    assert await values(tasks) == list(range(20))

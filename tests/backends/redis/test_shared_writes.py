"""Concurrent tasks share writes, and each call keeps its own deadline, cancellation and outcome."""

import asyncio
import os
import secrets
from urllib.parse import urlsplit

import pytest

from dref_django import Counter, lock
from dref_django.core.commands import Add, Check, Delete, Read, Write
from dref_django.exceptions import OutcomeUnknown, Unavailable
from tests.backends.redis.conftest import command
from tests.backends.redis.histories import assert_linearizable
from tests.support.kinds import installed, make
from tests.support.listening import until
from tests.support.patience import FOR_EVER
from tests.support.proxy import TcpProxy

NAMES = [f"n{number}" for number in range(50)]


@pytest.fixture
def proxy(redis_server):
    with TcpProxy("127.0.0.1", urlsplit(redis_server.url).port) as made:
        yield made


@pytest.fixture
def proxied(make_backend, redis_server, proxy):
    return make_backend(URL=proxy.through(redis_server.url))


def add(backend, name, amount=1, **keywords):
    return asyncio.ensure_future(backend.aexecute([Add(name, amount, op=secrets.token_bytes(8))], **keywords))


def stored(backend, names):
    return [reply.data for reply in backend.execute([Read(name) for name in names])]


async def outcomes(calls):
    ended = await asyncio.gather(*calls, return_exceptions=True)
    return [type(each) if isinstance(each, BaseException) else each[0].data for each in ended]


@pytest.mark.parametrize("kind", ["redis", "cluster"])
async def test_tasks_get_their_own_replies_over_few_connections(kind, request):
    name = secrets.token_hex(6)
    options = {"CLIENT_KWARGS": {"client_name": name}}
    with installed(make(kind, request, options=options, heartbeat=FOR_EVER)) as backend:
        for each in NAMES:  # every node learns the script
            backend.execute([Write(each, 0)])
        for turn in (1, 2, 3):
            calls = [add(backend, each, amount) for amount, each in enumerate(NAMES)]
            assert await outcomes(calls) == [amount * turn for amount in range(len(NAMES))]
        server = request.getfixturevalue("redis_server" if kind == "redis" else "redis_cluster")
        assert command(server, "CLIENT", "LIST").count(f"name={name} ".encode()) <= 6


@pytest.mark.parametrize("counters", [1, 5, 50])
@pytest.mark.parametrize("victim", [0, 3, 49])
async def test_lost_reply_leaves_at_most_one_outcome_unknown(proxied, backend, proxy, counters, victim):
    await add(proxied, "first")
    lost = proxy.drop_replies(matching=b"%d" % (7_000_000 + victim))
    amounts = [7_000_000 + number for number in range(50)]
    ended = await outcomes([add(proxied, NAMES[place % counters], amount) for place, amount in enumerate(amounts)])
    assert lost.is_set()
    failed = [each for each in ended if not isinstance(each, int)]
    assert failed in ([], [OutcomeUnknown] * (counters < 50))
    assert stored(backend, NAMES[:counters]) == [sum(amounts[place::counters]) for place in range(counters)]


async def test_lost_reply_leaves_one_failed_condition_unknown(proxied, proxy):
    await add(proxied, "first")
    proxy.drop_replies(matching=b"n7")
    calls = [proxied.aexecute([Write(name, 1, expect=5, op=secrets.token_bytes(8))]) for name in NAMES]
    assert (await outcomes(calls)).count(OutcomeUnknown) == 1


@pytest.mark.parametrize(
    "batch",
    [
        [Add("a", 1)],
        [Write("a", 1)],
        [Delete("a", op=b"12345678")],
        [Write("a", 1, op=b"12345678"), Check("b", 5)],
    ],
)
async def test_change_that_may_store_no_key_shares_no_write(proxied, proxy, batch):
    await add(proxied, "first")
    proxy.drop_replies(matching=b"victim")
    calls = [add(proxied, "lone"), add(proxied, "victim"), proxied.aexecute(batch)]
    assert OutcomeUnknown not in await outcomes(calls)
    assert not proxied._loop_pools().changing


async def test_change_leaves_the_write_when_another_task_begins_to_change_its_name(proxied, proxy):
    await add(proxied, "first")
    # Opens three connections. If the write had to open one, the other change could end meanwhile.
    await outcomes([add(proxied, "first") for _ in range(3)])
    proxy.drop_requests(matching=b"victim")
    ended = await outcomes([add(proxied, name) for name in ("lone", "victim", "a", "a")])
    assert set(ended[2:]) == {1, 2}


async def test_lost_write_is_not_sent_again(proxied, backend, proxy):
    await add(proxied, "first")
    proxy.drop_requests(matching=b"n7")
    ended = await outcomes([add(proxied, name) for name in NAMES])
    assert ended[7] is OutcomeUnknown
    assert stored(backend, NAMES) == [None if each is OutcomeUnknown else 1 for each in ended]


async def test_call_that_is_cancelled_before_the_write_is_not_sent(backend):
    await add(backend, "first")
    calls = [add(backend, name) for name in NAMES[:4]]
    await asyncio.sleep(0)
    calls[1].cancel()
    assert await outcomes(calls) == [1, asyncio.CancelledError, 1, 1]
    assert stored(backend, NAMES[:4]) == [1, None, 1, 1]


async def test_deadline_and_cancellation_after_the_write_end_only_their_own_call(backend, redis_server):
    await asyncio.gather(add(backend, "first"), add(backend, "second"))
    await asyncio.gather(add(backend, "first"), add(backend, "second"))  # two connections are open now
    command(redis_server, "CLIENT", "PAUSE", "60000", "WRITE")
    try:
        calls = [add(backend, "lone"), add(backend, "a", 2), add(backend, "b", 3, timeout=0.3), add(backend, "c", 4)]
        await asyncio.wait([calls[2]])
        calls[1].cancel()
        await asyncio.wait([calls[1]])
    finally:
        command(redis_server, "CLIENT", "UNPAUSE")
    ended = await outcomes(calls)
    assert ended[:2] + ended[3:] == [1, asyncio.CancelledError, 4]
    assert (ended[2], *stored(backend, "b")) in ((OutcomeUnknown, 3), (Unavailable, None))


async def test_call_whose_time_ends_before_the_write_is_not_sent(make_backend, backend, redis_server, proxy):
    narrow = make_backend(URL=proxy.through(redis_server.url), MAX_CONNECTIONS=1)
    await add(narrow, "first")
    proxy.blackhole(requests=False)
    stuck = add(narrow, "stuck")
    await until(lambda: stored(backend, ["stuck"]) == [1])
    hasty, patient = add(narrow, "hasty", timeout=0.05), add(narrow, "patient")
    assert await outcomes([hasty]) == [Unavailable]
    proxy.heal()
    assert await outcomes([stuck, patient]) == [1, 1]
    assert stored(backend, ["hasty"]) == [None]


async def test_write_whose_callers_have_all_left_frees_its_connection(proxied, backend, proxy):
    await add(proxied, "first")
    proxy.swallow(b"EVALSHA", requests=False)
    calls = [add(proxied, name) for name in NAMES]
    await until(lambda: stored(backend, NAMES) == [1] * len(NAMES))
    for call in calls:
        call.cancel()
    await until(lambda: proxy.connections == 0)


async def test_calls_outlive_the_cancellation_of_all_other_tasks(backend):
    """As when `asyncio.run` ends, and tasks release their locks."""
    await add(backend, "first")
    before = asyncio.all_tasks()
    calls = [add(backend, name) for name in NAMES]
    await asyncio.sleep(0)
    (sender,) = asyncio.all_tasks() - before - set(calls)
    sender.cancel()
    assert await outcomes(calls) == [1] * len(NAMES)


async def test_child_of_a_fork_does_not_send_what_its_parent_has_collected(backend):
    await add(backend, "first")
    calls = [add(backend, name) for name in NAMES]
    await asyncio.sleep(0)

    async def add_ten():
        await asyncio.gather(*(add(backend, name, 10) for name in NAMES))

    if (child := os.fork()) == 0:
        try:
            asyncio.run(add_ten())
        finally:
            os._exit(0)
    await asyncio.gather(*calls, asyncio.to_thread(os.waitpid, child, 0))
    assert stored(backend, NAMES) == [11] * len(NAMES)


async def test_locks_exclude_the_tasks_of_several_loops(backend):
    inside = set()

    async def work(name):
        async with lock(name):
            assert name not in inside
            inside.add(name)
            await Counter(name).aincrement()
            inside.remove(name)

    async def crowd():
        await asyncio.gather(*(work(name) for name in NAMES[:20] * 2))

    with installed(backend):
        await asyncio.gather(crowd(), *(asyncio.to_thread(asyncio.run, crowd()) for _ in range(2)))
        assert stored(backend, NAMES[:20]) == [6] * 20


@pytest.mark.trial
async def test_history_of_many_tasks_is_linearizable_while_connections_break(proxied, proxy):
    faults = [proxy.cut, proxy.drop_replies, proxy.drop_requests] * 2
    with installed(proxied):
        await assert_linearizable(NAMES, faults)

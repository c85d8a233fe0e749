"""Async calls work on both kinds of event loop. Only on Windows does the default one differ from the selector loop."""

import asyncio

import pytest

from dref_django.backends.postgres import blocked_rows, deadlines
from dref_django.core.commands import Read, Write
from dref_django.exceptions import DRefError
from tests.backends.deadlines import time_limit
from tests.backends.postgres.concurrent_calls import add, holding
from tests.support.listening import until
from tests.support.patience import FOR_EVER, PATIENCE

WAITING = "SELECT FROM pg_locks WHERE NOT granted"


@pytest.fixture(params=[asyncio.new_event_loop, asyncio.SelectorEventLoop], ids=["default", "selector"])
def run(request):
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner.run


def test_large_value_is_written_and_read(backend, run):
    value = bytes(range(256)) * 3500
    run(backend.aexecute([Write("large", value)]))
    (reply,) = run(backend.aexecute([Read("large")]))
    assert reply.data == value


def test_cancelled_call_is_not_applied(make_backend, database, run, monkeypatch):
    monkeypatch.setattr(blocked_rows, "FIRST", FOR_EVER)
    monkeypatch.setattr(deadlines, "AFTER_CANCELLATION", PATIENCE)
    backend = make_backend(POOL_SIZE=1)

    async def cancel_a_waiting_call():
        await backend.aexecute([add("n", 1)])
        async with holding(database, "SELECT FROM dref_entry WHERE name = 'n' FOR UPDATE"):
            task = asyncio.ensure_future(backend.aexecute([add("n", 10)]))
            await until(lambda: database.sql(WAITING))
            task.cancel()
            await asyncio.wait([task])
            assert task.cancelled()
            assert not database.sql(WAITING), "it would be applied later"
        return await backend.aexecute([Read("n")])

    assert run(cancel_a_waiting_call())[0].data == 1


def test_call_to_a_silent_server_ends_at_its_deadline(through, backend, run):
    run(backend.aexecute([Read("n")]))
    through.blackhole()
    with time_limit(backend, 0.2), pytest.raises(DRefError):
        run(backend.aexecute([Read("n")]))

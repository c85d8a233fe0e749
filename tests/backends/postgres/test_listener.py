"""The listening connection while it is being opened, and when it ends again and again."""

import asyncio
from dataclasses import replace

import psycopg
import pytest

from dref_django.core import event_loop
from dref_django.core.commands import Status
from dref_django.exceptions import Unavailable
from tests.backends.deadlines import time_limit
from tests.backends.postgres.leases import Losses, sessions_with, take
from tests.support.listening import Listening
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@pytest.mark.parametrize("step", [b"readable from", b"pg_is_in_recovery", b"LISTEN dref"])
async def test_each_outage_is_reported_with_its_reason(through, backend, caplog, step):
    """The first is at this step of connecting, when no lock can be lost yet."""
    losses = Losses(backend)
    through.drop_requests(step)
    async with Listening(backend) as listening:
        assert losses.reasons == []
        through.cut()
        await listening.ups(2)
        assert [bool(reason) for reason in listening.heard.downs] == [True, True]
    assert "through a pooler" not in caplog.text
    assert "will be restarted" not in caplog.text


@pytest.mark.parametrize("fails", [False, True])
def test_lock_that_gave_up_while_it_was_connecting_does_not_disturb_the_next(through, backend, database, caplog, fails):
    losses = Losses(backend)
    with psycopg.connect(database.url) as maintenance:
        maintenance.execute("LOCK dref_meta")
        with time_limit(backend, 0.05), pytest.raises(Unavailable, match="no listening connection"):
            take(backend, "a")
        wait_until(lambda: database.sql("SELECT FROM pg_locks WHERE NOT granted"), "the listener to wait", PATIENCE)
        if fails:
            through.cut()
    assert take(backend, "a").status is Status.APPLIED
    event_loop.submit(backend.listener.prove_life()).result(PATIENCE)  # as a caller that came a moment later
    assert losses.reasons == []
    assert "will be restarted" not in caplog.text


@pytest.mark.parametrize("during_query", [False, True])
async def test_closing_ends_the_session_at_once_or_after_the_running_query(backend, caplog, during_query):
    async with Listening(backend) as listening:
        await listening.feed.subscribe(["n"], [])  # it waits for the first heartbeat
        connection = backend.listener._connection

        async def close():
            if during_query:
                asyncio.get_running_loop().call_soon(backend.listener.close)
                await backend.listener._query("SELECT pg_sleep(0.02)")
            else:
                backend.listener.close()
            return connection.closed

        assert event_loop.submit(close()).result(PATIENCE)
        await listening.ups(2)
    assert "will be restarted" not in caplog.text


def test_lock_does_not_wait_for_the_heartbeat_of_a_silently_dropped_connection(through, backend, database):
    losses = Losses(backend)
    take(backend, "a")
    (session,) = sessions_with(database, backend.listener.number)
    assert through.isolate(b"pg_is_in_recovery") == 1
    event_loop.submit(backend.listener._ping())
    wait_until(lambda: through.robbed, "the heartbeat to be swallowed", PATIENCE)
    database.sql("SELECT pg_terminate_backend(%s, 60000)", session)
    assert take(backend, "b").status is Status.APPLIED
    assert losses.told.wait(PATIENCE)


def test_slow_reply_ends_no_lock_before_the_next_heartbeat_is_due(backend, monkeypatch):
    take(backend, "a")
    monkeypatch.setattr(backend.listener, "_params", replace(backend.params, timeout=0.01))
    slow = backend.listener._query("SELECT 1 FROM pg_sleep(0.15)")
    assert event_loop.submit(slow).result(PATIENCE) == (1,)


async def test_notification_that_arrives_before_the_connection_is_up_announces_no_other_store(backend, monkeypatch):
    listening, adjust = Listening(backend), backend.listener.adjust
    channel, payload = backend.channels.messages([None])[0]  # "everything may have changed"

    async def adjust_and_notify():
        await adjust()
        await backend.listener._query(f"NOTIFY {channel}, {psycopg.sql.quote(payload)}")

    await listening.feed.subscribe([], ["shop."])
    monkeypatch.setattr(backend.listener, "adjust", adjust_and_notify)
    async with listening:
        assert None not in listening.heard.epochs

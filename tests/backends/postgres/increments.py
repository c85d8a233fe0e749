"""Tells whether an increment is announced."""

import secrets
from contextlib import contextmanager

import psycopg
import pytest

from dref_django.backends.postgres import backend as postgres
from dref_django.backends.postgres.channels import parse
from dref_django.core.commands import Add, Notice, Write
from tests.support.listening import until
from tests.support.patience import FOR_EVER, PATIENCE


@pytest.fixture
def never_slow(monkeypatch):
    """On a slow machine, increments would be announced without a watcher."""
    monkeypatch.setattr(postgres, "SLOW", FOR_EVER)


@contextmanager
def watching_everything(database):
    """Yields a plain session for which all increments are announced."""
    number = secrets.randbits(60)
    with psycopg.connect(database.url, autocommit=True) as session:
        session.execute("SELECT pg_advisory_lock(%s::bigint)", [number])
        session.execute("SELECT dref_watch_more(%s, '{-1}')", [number])
        try:
            yield session
        finally:
            database.sql("DELETE FROM dref_watch WHERE session = %s", number)


def keys(database):
    """Returns the keys that sessions have registered."""
    return {key for (key,) in database.sql("SELECT key FROM dref_watch")}


def increment(writer, name):
    return writer.execute([Add(name, 1, op=secrets.token_bytes(8))])[0]


def is_announced(writer, url, name, change=increment):
    """Whether a session that listens, but has not registered, is notified of the change."""
    assert writer.background.flush()  # the notices of earlier changes must not count
    with psycopg.connect(url, autocommit=True) as session:
        for each in (name, "end"):
            session.execute(f"LISTEN {writer.channels.of_name(each)}")
        change(writer, name)
        assert writer.background.flush()
        writer.execute([Write("end", 1, op=secrets.token_bytes(8))])
        for notification in session.notifies(timeout=PATIENCE):
            names = {item.name for item in parse(notification.payload) if isinstance(item, Notice)}
            if names & {name, "end"}:
                return name in names
    raise TimeoutError("the last notification never came")


async def assert_heard(writer, listening, name):
    """Increments the counter three times, and waits until the feed has been notified of each."""
    for _ in range(3):
        version = increment(writer, name).version
        await until(lambda: version in [notice.version for notice in listening.heard.notices])  # noqa: B023


def set_clock(url, seconds):
    """Shifts the server's clock in this database. All of the backend's SQL reads it through one function."""
    now = f"(date_part('epoch', clock_timestamp()) * 1000000)::bigint + {int(seconds * 1e6)}"
    with psycopg.connect(url) as session:
        session.execute(
            f"CREATE OR REPLACE FUNCTION dref_now(p_now bigint) RETURNS bigint RETURN coalesce(p_now, {now})"
        )

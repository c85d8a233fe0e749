"""What an error carries into Django's report: no password in any frame, and no cycle of causes."""

import asyncio

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.views.debug import ExceptionReporter

from dref_django import Counter, Unavailable
from tests.backends.deadlines import two_attempts
from tests.support.dead_server import DEAD_PORT
from tests.support.servers import RedisServer

PASSWORD = "hunter2secret"


def fails_discreetly(kind, way="sync"):
    counter = Counter("visits")
    with two_attempts(), pytest.raises(kind) as caught:
        counter.get() if way == "sync" else asyncio.run(counter.aget())
    assert caught.value.__cause__ is not caught.value
    frames = ExceptionReporter(None, caught.type, caught.value, caught.tb).get_traceback_data()["frames"]
    for frame in frames:
        if frame.get("filename") != __file__:
            assert PASSWORD not in f"{frame.get('vars')} {frame['exc_cause']}", frame["function"]
    assert PASSWORD not in str(caught.value)
    return caught.value


@pytest.fixture(scope="module")
def protected_redis():
    with RedisServer(appendonly=False, password="another") as server:
        yield server


@pytest.mark.parametrize("way", ["sync", "async"])
class TestConnecting:
    @pytest.mark.parametrize("layout", ["single", "cluster", "sentinel"])
    @pytest.mark.parametrize("fault", ["away", "wrong password"])
    def test_redis(self, settings, protected_redis, fault, layout, way):
        port = DEAD_PORT if fault == "away" else protected_redis.port
        options = {"URL": f"redis://127.0.0.1:{port}/0", "CLIENT_KWARGS": {"password": PASSWORD}}
        if layout == "sentinel":
            options |= {"SENTINELS": [("127.0.0.1", port)], "SENTINEL_KWARGS": {"password": PASSWORD}}
        settings.DREF_BACKEND = {"BACKEND": "redis", "OPTIONS": {**options, "CLUSTER": layout == "cluster"}}
        assert fails_discreetly(Unavailable, way).__cause__ is not None

    def test_postgres(self, settings, postgres_tables, monkeypatch, way):
        monkeypatch.setitem(connections.settings[postgres_tables], "PORT", str(DEAD_PORT))
        monkeypatch.setitem(connections.settings[postgres_tables], "PASSWORD", PASSWORD)
        options = {"DATABASE_ALIAS": postgres_tables, "LISTEN_DSN": f"password={PASSWORD}"}
        settings.DREF_BACKEND = {"BACKEND": "postgres", "OPTIONS": options}
        fails_discreetly(Unavailable, way)


@pytest.mark.parametrize(
    "setting",
    [
        f"redis://:{PASSWORD}@127.0.0.1:port/0",
        f"postgres://shop:{PASSWORD}@127.0.0.1/unknown",
        {"BACKEND": "redis", "OPTIONS": {"URL": f"redis://:{PASSWORD}@127.0.0.1:port/0"}},
        {"BACKEND": "redis", "TIMEOUT": -1, "OPTIONS": {"CLIENT_KWARGS": {"password": PASSWORD}}},
        {"BACKEND": "postgres", "OPTIONS": {"LISTEN_DSN": f"password={PASSWORD} nonsense"}},
        {"BACKEND": "raft", "OPTIONS": {"SECRET": PASSWORD * 2, "PORT": -1}},
    ],
)
def test_invalid_setting(settings, setting):
    settings.DREF_BACKEND = setting
    fails_discreetly(ImproperlyConfigured)


def test_error_that_the_caller_is_handling_keeps_its_variables(settings):
    def divide(amount):
        return amount / 0

    settings.DREF_BACKEND = "unknown"
    try:
        divide(7)
    except ZeroDivisionError as error:
        fails_discreetly(ImproperlyConfigured)
        assert error.__traceback__.tb_next.tb_frame.f_locals == {"amount": 7}  # noqa: PT017

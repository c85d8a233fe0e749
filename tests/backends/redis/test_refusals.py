"""A server that refuses a part of what the listener needs."""

import math

import pytest

from dref_django import Counter, watch
from dref_django.backends.redis import listener
from dref_django.core.commands import Add
from dref_django.core.concurrency.backoff import Backoff
from tests.backends.redis.conftest import command
from tests.support.listening import Listening, until
from tests.support.patience import PATIENCE
from tests.support.servers import RedisServer


@pytest.fixture(scope="module", params=["unknown command", "no permission"])
def without_patterns(request):
    if request.param == "unknown command":
        extra = ["--rename-command", "PSUBSCRIBE", "", "--rename-command", "PUNSUBSCRIBE", ""]
    else:
        extra = ["--user", "default", "on", "nopass", "~*", "+@all", "resetchannels", "&dref@*"]
    with RedisServer(extra=extra) as server:
        yield server


def test_check_names_missing_pattern_subscriptions(make_backend, without_patterns):
    (message,) = make_backend(URL=without_patterns.url, key_prefix="dref").check()
    assert message.id == "dref.W026"
    assert "PSUBSCRIBE" in message.msg


async def test_refused_prefix_leaves_the_listener_up(make_backend, without_patterns, caplog):
    backend = make_backend(URL=without_patterns.url, key_prefix="dref")
    listening = Listening(backend)
    await listening.feed.subscribe([], ["early."])
    async with listening:
        await listening.feed.subscribe(["a"], ["late."])
        await listening.feed.unsubscribe([], ["early."])
        await listening.feed.subscribe(["b"], [])
        await backend.aexecute([Add("a", 1), Add("b", 1)])
        await until(lambda: listening.heard.names() == ["a", "b"])
    assert not listening.heard.downs
    assert caplog.text.count("cannot subscribe to prefixes") == 1


def test_refused_prefix_is_served_by_the_heartbeat(settings, without_patterns):
    backend = {"BACKEND": "redis", "TIMEOUT": PATIENCE, "HEARTBEAT": 0.05, "OPTIONS": {"URL": without_patterns.url}}
    settings.DREF_BACKEND = backend
    with watch("room.*", timeout=PATIENCE) as changes:
        Counter("room.guests").increment()
        change = next(changes)
    assert (change.name, change.value) == ("room.guests", 1)
    assert command(without_patterns, "EXISTS", "{dref:room.guests}")


@pytest.mark.parametrize(("steady", "grow"), [(math.inf, True), (0, False)])
async def test_pauses_grow_while_each_session_is_ended_at_once(make_backend, redis_server, monkeypatch, steady, grow):
    pauses = []

    class Noted(Backoff):
        def next(self):
            pauses.append(super().next())
            return 0

    monkeypatch.setattr(listener, "Backoff", lambda: Noted(first=1, longest=100))
    monkeypatch.setattr(listener, "STEADY_SECONDS", steady)
    async with Listening(make_backend()) as listening:
        for ups in (2, 3, 4):
            command(redis_server, "CLIENT", "KILL", "TYPE", "pubsub")
            await listening.ups(ups)
    assert (pauses[-1] >= 2) is grow

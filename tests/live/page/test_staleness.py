"""A page is told when it has no current value, and the log says why."""

import re

import pytest
from django.contrib.auth.models import AnonymousUser

from dref_django.live.access import denials
from dref_django.live.access.denials import DenialLog
from dref_django.live.delivery import fanout
from dref_django.live.delivery.outbox import REPLIES
from dref_django.live.policy import Policy
from tests.live.client import Client, Person
from tests.live.delivery.carriers import GatedCarrier
from tests.live.delivery.waiting import eventually
from tests.support.patience import FOR_EVER

pytestmark = pytest.mark.asyncio


class Matching(Policy):
    def allows(self, user, ref_name, action):
        return re.match("test", ref_name)


@pytest.mark.usefixtures("default_policy")
async def test_denial_is_logged_once_for_a_crowd(caplog):
    async with Client(AnonymousUser()) as one, Client(AnonymousUser()) as other:
        for client in (one, other):
            await client.expect("hello")
            await client.say("watch", names=["orders"])
            await client.expect("error", code="forbidden")
    (line,) = caplog.messages
    assert "'orders': the default policy denies a visitor who is not signed in" in line
    assert "DREF_POLICY" in line


async def test_names_that_a_client_makes_up_do_not_flood_the_log(caplog):
    log = DenialLog()
    for number in range(1000):
        log.add([str(number)], "denied")
    assert len(caplog.messages) == denials.LINES + 1


async def test_policy_that_returns_no_boolean_is_named(settings, caplog):
    settings.DREF_POLICY = f"{__name__}.Matching"
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=["test.a"])
        await client.expect("error", code="forbidden")
    assert "Matching.allows returned a Match for 'test.a'. Only True allows" in caplog.text


async def test_limit_is_logged(limits, caplog):
    limits(MAX_SUBSCRIPTIONS=1)
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=["test.a", "test.b"])
        await client.expect("error", code="too-many", names=["test.a", "test.b"])
    assert "'test.a', 'test.b': a page may watch at most 1" in caplog.text


@pytest.mark.parametrize("name", ["test.a", "dref.flag:test.a"])
async def test_lost_back_end_is_told_before_the_next_heartbeat(name, hub, limits, monkeypatch):
    limits(HEARTBEAT=FOR_EVER)
    monkeypatch.setattr(fanout, "STATUS_INTERVAL", 0.01)
    monkeypatch.setattr(fanout, "CATCHING_UP", FOR_EVER * 100)
    async with Client() as client:
        await client.expect("hello")
        await client.watch(name)
        await client.expect("snapshot")
        hub.start().call_soon_threadsafe(hub.down, "somebody cut the cable")
        await client.expect("ping", stale=True)
        hub.start().call_soon_threadsafe(hub.up, client.positions[name][0])
        while (message := await client.hear())["type"] != "ping":
            pass
        assert "stale" not in message


async def test_page_with_flags_connects_again_when_its_session_has_ended(limits):
    limits(RECHECK=0.05)
    person = Person()
    person.is_authenticated = False
    async with Client(person) as client:
        await client.expect("hello")
        await client.watch("dref.flag:test.a")
        await client.expect("snapshot")
        person.pk, person.__class__ = 1, Gone
        await client.expect("error", code="restarting")


class Gone(Person):
    class _meta:  # noqa: N801
        class default_manager:  # noqa: N801
            filter = staticmethod(lambda **_: Gone._meta.default_manager)
            first = staticmethod(lambda: None)


async def test_page_with_hundreds_of_flags_gets_them_all(hub):
    names = [f"dref.flag:test.{number}" for number in range(2 * REPLIES)]
    async with GatedCarrier() as page:
        page.gate.clear()
        await page.say("watch", names=names)
        await eventually(lambda: all(hub.copy_of(name.removeprefix("dref.flag:")) for name in names), "the flags")
        page.gate.set()
        await eventually(lambda: sum("text" in each for each in page.sent) == len(names), "all results")
        assert not page.closed.done()

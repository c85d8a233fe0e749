"""A ref that only the process which rendered the page knows, or that lives in another backend."""

import enum
import gc
import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import NamedTuple

import pytest

from dref_django import Counter, DRef, Flag, Log
from dref_django.core.codecs.json import JsonCodec
from dref_django.live.access import tickets
from dref_django.live.protocol.json_view import view_of
from dref_django.live.protocol.wire import ALIAS_SEPARATOR
from dref_django.testing import isolate
from tests.live.client import Client

pytestmark = pytest.mark.asyncio
FAST = ALIAS_SEPARATOR + "fast"


@dataclass(frozen=True)
class Job:
    done: int = 0
    step: str = "waiting"


class Carrier(enum.Enum):
    POST = "post"
    BIKE = (1, 2)


class Point(NamedTuple):
    x: int
    y: int


@pytest.fixture(autouse=True)
def _two_back_ends(_isolated, settings):
    settings.DREF_BACKENDS = {"fast": {"BACKEND": "memory", "KEY_PREFIX": "fast"}}
    with isolate():
        yield


async def issued_elsewhere(name, value, **options):
    """Stores a value and returns the ticket of a ref that is then gone, as one of another process would be."""
    ref = DRef(name, **options)
    if value is not None:
        await ref.aset(value)
    ticket = tickets.issue(ref)
    del ref
    gc.collect()
    return ticket


async def test_one_page_follows_the_same_name_in_two_back_ends():
    here, there = Counter("test.hits"), Counter("test.hits", using="fast")
    await there.aset(42)
    async with Client() as client:
        await client.expect("hello", revision=5)
        await client.watch("test.hits", tickets={"test.hits" + FAST: tickets.issue(there)})
        await client.until("test.hits" + FAST, 42)
        await here.aset(1)
        await there.aincrement()
        await client.until("test.hits" + FAST, 43)
        await client.until("test.hits", 1)
        await client.say("resync", names=["test.hits" + FAST])
        await client.expect("snapshot", name="test.hits" + FAST, text="43")
        await client.say("unwatch", names=["test.hits" + FAST])
        await client.expect("unwatched", names=["test.hits" + FAST])


async def test_flag_of_another_back_end_follows_its_rollout():
    flag, key = Flag("test.new", using="fast"), "dref.flag:test.new" + FAST
    async with Client() as client:
        await client.expect("hello")
        await client.watch(tickets={key: tickets.issue(flag, "dref.flag:")})
        await client.until(key, False)
        await flag.aroll_out(percent=100)
        await client.until(key, True)


async def test_ticket_gives_no_right():
    secret, key = Counter("test.secret", using="fast"), "test.secret" + FAST
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", tickets={key: tickets.issue(secret)})
        await client.expect("error", code="forbidden", names=[key])
        await client.expect("watching", names=[])


@pytest.mark.parametrize("key", ["test.other" + FAST, "test.hits" + ALIAS_SEPARATOR + "default"])
async def test_ticket_is_for_one_name_in_one_back_end(key, caplog):
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", tickets={key: tickets.issue(Counter("test.hits", using="fast"))})
        await client.expect("error", code="invalid-ticket", names=[key])
        await client.expect("watching", names=[])
    assert "was not signed with SECRET_KEY" in caplog.text


async def test_another_back_end_is_not_reached_by_name_prefix_or_resumption():
    key = "test.open.a" + FAST
    await Counter("test.open.a", using="fast").aset(42)
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=[key])
        await client.expect("error", code="invalid-name")
        await client.watch(prefixes=["test.open."], resume={key: ["e", 1]})
        await client.say("resync", names=[key])
        await Counter("test.open.b").aset(1)
        await client.until("test.open.b", 1)
        assert key not in client.texts


async def test_ticket_outlives_a_change_of_the_secret_key(settings):
    ticket = tickets.issue(Counter("test.hits", using="fast"))
    settings.SECRET_KEY_FALLBACKS, settings.SECRET_KEY = [settings.SECRET_KEY], "the next one"
    async with Client() as client:
        await client.expect("hello")
        assert (await client.watch(tickets={"test.hits" + FAST: ticket}))["names"] == ["test.hits" + FAST]


@pytest.mark.parametrize("codec", ["json", JsonCodec, JsonCodec()], ids=["name", "class", "instance"])
async def test_codec_travels_also_when_a_page_without_a_ticket_came_first(codec, caplog):
    ticket = await issued_elsewhere("test.job", {"done": 3}, codec=codec)
    async with Client() as old, Client() as new:
        await old.expect("hello")
        await old.watch("test.job")
        await old.expect("error", code="invalid-value", names=["test.job"])
        assert "'test.job' cannot be shown on a page" in caplog.text
        await new.expect("hello")
        await new.watch("test.job", tickets={"test.job": ticket})
        assert await new.value("test.job") == await old.value("test.job") == {"done": 3}


async def test_record_has_the_fields_that_were_not_stored():
    await issued_elsewhere("test.job", {"done": 3})
    ticket = await issued_elsewhere("test.job", None, type=Job)
    async with Client() as client:
        await client.expect("hello")
        await client.watch("test.job", tickets={"test.job": ticket})
        assert await client.value("test.job") == {"done": 3, "step": "waiting"}


async def test_type_may_be_made_of_others():
    ticket = await issued_elsewhere("test.ways", {"a": (Carrier.POST,)}, type=dict[str, tuple[Carrier, ...]] | None)
    async with Client() as client:
        await client.expect("hello")
        await client.watch("test.ways", tickets={"test.ways": ticket})
        assert await client.value("test.ways") == {"a": ["post"]}


async def test_type_that_cannot_be_imported_is_left_out():
    @dataclass(frozen=True)
    class Local:
        done: int

    ticket = await issued_elsewhere("test.jobs", [Local(3)], type=list[Local], using="fast")
    refs, _ = tickets.redeem({"test.jobs" + FAST: ticket}, "default")
    assert await refs["test.jobs" + FAST].aget() == [{"done": 3}]


async def test_declaration_in_this_process_comes_before_the_ticket():
    ref, log = DRef("test.stock", 7, using="fast"), Log("test.events", using="fast")
    refs, _ = tickets.redeem({ref.name + FAST: tickets.issue(ref)}, "default")
    assert await refs[ref.name + FAST].aget() == 7
    assert tickets.redeem_for_log(log.name, tickets.issue_for_log(log), "default") is log


async def test_log_needs_no_type():
    ticket = tickets.issue_for_log(Log("test.untyped", using="fast"))
    gc.collect()
    assert tickets.redeem_for_log("test.untyped", ticket, "default").using == "fast"


async def test_ticket_for_a_back_end_that_is_gone_is_refused(settings):
    ticket = tickets.issue(Counter("test.hits", using="fast"))
    settings.DREF_BACKENDS = {}
    refs, problems = tickets.redeem({"test.hits" + FAST: ticket}, "default")
    assert (refs, list(problems)) == ({}, ["test.hits" + FAST])


async def test_name_of_the_own_back_end_is_served_despite_a_wrong_ticket():
    await Counter("test.hits").aset(1)
    async with Client() as client:
        await client.expect("hello")
        await client.watch("test.hits", tickets={"test.hits": "wrong"})
        assert await client.value("test.hits") == 1


@pytest.mark.parametrize(
    "value", [Decimal("1.50"), datetime(2026, 1, 2, tzinfo=UTC), timedelta(hours=2), *Carrier, Point(1, 2), b"\xff"]
)
async def test_value_looks_the_same_in_a_process_that_lacks_its_ref(value):
    ticket = await issued_elsewhere("test.value", value, type=type(value))
    async with Client() as client:
        await client.expect("hello")
        await client.watch("test.value", tickets={"test.value": ticket} if ticket else {})
        assert await client.value("test.value") == json.loads(json.dumps(view_of(value)))

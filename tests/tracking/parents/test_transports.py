"""A block on one parent's rows works on every backend and transport, under the policy of the model's counter."""

import io
from urllib.parse import urlencode

import pytest
from asgiref.sync import sync_to_async
from django.core.management import call_command

from dref_django import track
from dref_django.live.policy import Policy
from dref_django.live.sources import changed
from tests.live.client import Client
from tests.live.event_streams import listening
from tests.live.polling.client import Poller
from tests.tags.blocks import render, states
from tests.tracking.orders.models import Order

from .pages import Pages, commits, customers, names_for

pytestmark = commits


@sync_to_async
def two_customers():
    """Returns a customer, another, and the two names that the first one's block watches."""
    track(Order, by=["customer"])
    ann, bob = customers(2)
    return ann, bob, *names_for(ann.orders)


async def check_messages(hear, ann, bob, bucket, unexplained):
    """Each step waits for its own message, so a needless one from an earlier step would come first."""
    assert {await hear(), await hear()} == {bucket, unexplained}
    for _ in range(2):
        await bob.orders.acreate()
        await ann.orders.acreate()
        assert await hear() == bucket
        await Order.objects.aupdate(name="new")
        assert await hear() == unexplained


def names_from(client):
    """Returns a function that waits for the next value, and returns its name."""

    async def hear():
        while (message := await client.hear())["type"] in ("ping", "watching"):
            pass
        return message["name"]

    return hear


@pytest.fixture
def _prompt(monkeypatch):
    monkeypatch.setattr(changed, "SOONEST", 0)


@pytest.mark.usefixtures("_prompt")
async def test_by_websocket(every_backend):
    ann, bob, *names = await two_customers()
    async with Client() as client:
        await client.expect("hello")
        await client.say("watch", names=names)
        await check_messages(names_from(client), ann, bob, *names)


@pytest.mark.usefixtures("_prompt")
async def test_by_event_stream(shared_backend):
    ann, bob, *names = await two_customers()
    async with listening(urlencode({"name": names}, doseq=True)) as stream:
        await check_messages(names_from(stream), ann, bob, *names)


def test_by_polling(served_backend):
    track(Order, by=["customer"])
    ann, bob = customers(2)
    pages = Pages([ann.orders, bob.orders])
    ann.orders.create()
    assert pages.refreshed() == {0}
    Order.objects.update(name="new")
    assert pages.refreshed() == {0, 1}


def test_pages_that_came_at_different_times_can_share_a_rendering(shared_backend):
    """The token of a shared block is made of the marks, because these pages know different versions."""
    track(Order, by=["customer"])
    ann, bob = customers(2)
    _, name = names_for(ann.orders)
    early, late = Poller(name), Poller(name)
    early.poll()
    bob.orders.create()
    late.poll()
    assert not early.poll()
    assert early.values[name]["mark"] == late.values[name]["mark"]
    Order.objects.update(name="new")
    early.poll()
    assert early.values[name]["mark"] != late.values[name]["mark"]


@pytest.mark.parametrize(("allowed", "errors"), [("orders.order.changes", set()), ("other", {"forbidden"})])
def test_policy_is_asked_about_the_counter(shared_backend, settings, allowed, errors):
    class OnlyOne(Policy):
        def allows(self, user, ref_name, action):
            return ref_name == allowed

    settings.DREF_POLICY = OnlyOne
    track(Order, by=["customer"])
    poller = Poller(*names_for(customers(1)[0].orders))
    poller.poll()
    assert set(poller.errors.values()) == errors


def test_watch_token_covers_only_its_own_parent(shared_backend, settings, rf):
    del settings.DREF_POLICY
    track(Order, by=["customer"])
    ann, bob = customers(2)
    (state,) = states(render("{% dref_block rows %}{% enddref_block %}", rf.get("/"), rows=ann.orders))
    rights = {ref["name"]: ref["data-right"] for ref in state["refs"]}
    others = dict.fromkeys([names_for(bob.orders)[0], "dref.changed:orders.order.changes"], next(iter(rights.values())))
    poller = Poller(*rights, *others, rights=rights | others)
    poller.poll()
    assert poller.values.keys() == rights.keys()
    assert poller.errors.keys() == others.keys()


def test_entries_are_not_listed_as_refs(shared_backend):
    track(Order, by=["customer"])
    customers(1)[0].orders.create()
    output = io.StringIO()
    call_command("dref", "list", stdout=output)
    assert "orders.order.changes" in output.getvalue()
    assert "dref.rows" not in output.getvalue()

"""Values that change without a new version reach open pages: defaults, rollouts, and results in the page's language."""

# ruff: noqa: F811 -- the fixtures are imported

import json

import pytest
from asgiref.sync import sync_to_async
from django.utils import translation

from dref_django import DRef, Flag
from dref_django.live.policy import Policy
from tests.live.client import Client
from tests.live.polling.client import Poller
from tests.live.polling.conftest import _site  # noqa: F401
from tests.live.polling.transports import Open, next_of, watching  # noqa: F401
from tests.live.sources.columns.pages import Element
from tests.tags.blocks import render, states


def deploy(ref, default):
    """Gives the ref the default that a new release declares."""
    ref._default = default


async def first_message(name, **more):
    async with Client() as client:
        await client.say("watch", names=[name], **more)
        return await next_of(client, name=name)


async def test_websocket_resumes_a_default_only_if_it_is_the_same():
    fee = DRef("test.fee", default=5)
    first = await first_message("test.fee")
    resume = {"test.fee": [first["epoch"], first["version"]]}
    assert (await first_message("test.fee", resume=resume))["type"] == "current"
    deploy(fee, 7)
    assert (await first_message("test.fee", resume=resume)).get("text") == "7"


@pytest.mark.parametrize("name", ["test.fee", "dref.changed:test.fee"])
def test_poll_sends_a_default_again_only_if_it_has_changed(settings, name):
    settings.DREF_POLICY = Open
    fee = DRef("test.fee", default=5)
    page = Poller(name)
    (before,) = page.poll()
    assert page.poll() == []
    deploy(fee, 7)
    (after,) = page.poll()
    assert after["text"] != before["text"]


class OnlyBeta(Policy):
    def allows(self, user, ref_name, action):
        return ref_name.endswith("beta") and not ref_name.startswith("dref.")


@pytest.mark.parametrize("group", [None, "shop"])
async def test_whoever_may_watch_a_flag_is_told_when_its_rules_change(watching, settings, group):
    settings.DREF_POLICY = OnlyBeta
    beta = Flag("beta", group=group)
    (state,) = states(await sync_to_async(render)("{% dref_block beta %}{% enddref_block %}", beta=beta))
    _, name = (each["name"] for each in state["refs"])
    async with watching(name) as client:
        await next_of(client, name=name)
        await beta.aroll_out(percent=10)
        await next_of(client, name=name)
        assert json.loads(client.texts[name])["version"] == await beta.rollout.aversion()


def of_request(request):
    return {"language": getattr(request, "LANGUAGE_CODE", "")}


def of_translation(request):
    return {"language": translation.get_language()}


@pytest.mark.parametrize("function", [of_request, of_translation])
async def test_flag_is_evaluated_in_the_language_of_its_page(watching, settings, rf, function):
    settings.DREF_VISITOR_ATTRIBUTES = f"{__name__}.{function.__name__}"
    banner = Flag("banner")
    await banner.aroll_out(where={"language": "de"})
    for language, is_on in [("de", True), ("fr", False)]:
        request = rf.get(f"/{language}/")
        request.LANGUAGE_CODE = language
        element = Element(
            await sync_to_async(render)("{% dref_flag banner %}{% enddref_flag %}", request, banner=banner)
        )
        async with watching(tickets={element.key: element.attributes["data-ticket"]}) as client:
            assert json.loads((await next_of(client, name=element.key))["text"]) is is_on

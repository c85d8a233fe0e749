"""A denial by the plain name of a column holds for every database and tenant."""

import pytest
from django.contrib.sessions.models import Session

from dref_django import track
from dref_django.live.policy import AsRendered, AsyncPolicy, Policy, Rendered, allowed
from tests.live.client import Client, Person
from tests.tracking.orders.models import GiftOrder

pytestmark = pytest.mark.asyncio

DENIED = "orders.giftorder.1."


class Denies(AsRendered):
    def allows(self, user, ref_name, action):
        return not ref_name.startswith(DENIED) and super().allows(user, ref_name, action)


class DeniesInCoroutine(AsRendered):
    async def allows(self, user, ref_name, action):
        return not ref_name.startswith(DENIED) and super().allows(user, ref_name, action)


class AsyncDenies(AsyncPolicy):
    async def allows(self, user, ref_name, action):
        return not ref_name.startswith(DENIED) and await super().allows(user, ref_name, action)


@pytest.fixture(autouse=True)
def _listed(tickets_changed):
    track(GiftOrder, live=["name"])


@pytest.mark.parametrize("place", ["", "pg/", "@acme/", "pg@acme/"])
@pytest.mark.parametrize(
    ("policy", "kind"),
    [(Denies, str), (Denies, Rendered), (DeniesInCoroutine, str), (DeniesInCoroutine, Rendered), (AsyncDenies, str)],
)
async def test_denial_holds(policy, kind, place):
    names = [kind(f"{place}orders.giftorder.{pk}.name") for pk in (1, 2)]
    assert await allowed(policy().allows, Person(is_staff=kind is str), names, "watch") == {names[1]}


async def test_coroutine_can_deny_by_the_full_name():
    class NotOfAcme(AsRendered):
        async def allows(self, user, ref_name, action):
            return not ref_name.startswith("@acme/")

    assert await allowed(NotOfAcme().allows, Person(), ["@acme/orders.giftorder.1.name"], "watch") == set()


async def test_denial_does_not_reach_a_name_whose_slash_marks_no_database():
    track(Session, live=["expire_date"])
    assert Denies().allows(Person(), f"sessions.session.a/{DENIED}expire_date", "watch")
    assert Denies().allows(Person(), f"archive/{DENIED}views", "watch")


async def test_policy_can_still_allow_by_the_full_name():
    class OfAcme(Policy):
        def allows(self, user, ref_name, action):
            return ref_name.startswith("@acme/") or super().allows(user, ref_name, action)

    names = [f"@{tenant}/orders.giftorder.1.name" for tenant in ("acme", "other")]
    assert await allowed(OfAcme().allows, Person(is_staff=False), names, "watch") == {names[0]}


async def test_coroutine_can_still_allow_by_the_full_name():
    class OfAcme(AsRendered):
        async def allows(self, user, ref_name, action):
            tenant, _ = ref_name.split("/")
            return super().allows(user, ref_name, action) or tenant == "@acme"

    names = [f"@{tenant}/orders.giftorder.1.name" for tenant in ("acme", "other")]
    assert await allowed(OfAcme().allows, Person(), names, "watch") == {names[0]}


@pytest.mark.parametrize("kind", [str, Rendered])
async def test_remedy_for_a_policy_that_requires_a_prefix_works(kind):
    class OfAcme(AsRendered):
        def allows(self, user, ref_name, action):
            return ("/" not in ref_name or ref_name.startswith("@acme/")) and super().allows(user, ref_name, action)

    names = [kind(f"@{tenant}/orders.giftorder.1.name") for tenant in ("acme", "other")]
    assert await allowed(OfAcme().allows, Person(is_staff=kind is str), names, "watch") == {names[0]}


async def test_log_says_that_the_plain_name_is_asked_too(settings, caplog):
    class OnlyOneDatabase(Policy):
        def allows(self, user, ref_name, action):
            return ref_name.startswith("pg/") and super().allows(user, ref_name, action)

    settings.DREF_POLICY = OnlyOneDatabase
    async with Client(Person()) as client:
        await client.expect("hello")
        await client.say("watch", names=["dref.column:pg/orders.giftorder.1.name"])
        await client.expect("error", code="forbidden")
    assert "also asks your policy about the name without its database and tenant" in caplog.text

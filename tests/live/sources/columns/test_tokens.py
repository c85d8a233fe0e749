"""Under `AsRendered` a right covers one column of one row, for the visitor who was shown it."""

import pytest
from django.contrib.auth.models import Permission, User

from dref_django import DRef, track
from tests.live.access import rendered_site as site
from tests.live.access.rendered_site import SiteVisitor
from tests.tracking.orders.models import GiftOrder

pytestmark = [pytest.mark.asyncio, pytest.mark.django_db(transaction=True)]

HOLDERS = ["ann", "ann in another browser", "bob", "guest", "guest in another browser", "anonymous"]
MAY_USE_THE_PAGE_OF = {"ann": ["ann"], "guest": ["guest"], "anonymous": HOLDERS}
EVERY_TAG = """{% dref order.name %}{% dref order.name|upper %}{% dref_flag order.name %}{% enddref_flag %}
{% dref_block order.name %}{% enddref_block %}"""
NAME = "dref.column:orders.giftorder.1.name"


@pytest.fixture(autouse=True)
def orders(tickets_changed, settings, transactional_db):
    settings.ROOT_URLCONF = site.__name__
    settings.DREF_POLICY = "dref_django.live.policy.AsRendered"
    track(GiftOrder, live=["name", "greeting"])
    yield [GiftOrder.objects.create(pk=pk, name=f"order {pk}") for pk in (1, 2)]
    site.shown.clear()


@pytest.mark.parametrize("owner", MAY_USE_THE_PAGE_OF)
async def test_who_holds_whose_page(owner, orders):
    visitors = {name: await SiteVisitor.named(name) for name in HOLDERS}
    rights = await visitors[owner].open(EVERY_TAG, order=orders[0])
    assert len(rights) == 4
    watched = {name: await each.may_watch(rights) for name, each in visitors.items()}
    assert watched == {name: [*rights] if name in MAY_USE_THE_PAGE_OF[owner] else [] for name in HOLDERS}


async def test_right_covers_one_column_of_one_row(orders):
    ann = await SiteVisitor.named("ann")
    rights = await ann.open(EVERY_TAG, order=orders[0])
    others = [NAME.replace(".1.", ".2."), NAME.replace(".name", ".greeting"), "orders.giftorder.1.name"]
    for name, right in rights.items():
        assert await ann.may_watch(dict.fromkeys({*others, *rights} - {name}, right)) == []


async def test_right_for_a_ref_of_the_same_name_gives_no_column():
    ann = await SiteVisitor.named("ann")
    rights = await ann.open('{% dref "orders.giftorder.1.name" %}')
    assert await ann.may_watch(rights, NAME) == [*rights]


@pytest.mark.parametrize("text", [NAME, f"dref.changed:{NAME}", f"dref.part:?:{NAME}"])
async def test_text_never_gets_a_right_for_a_column(text):
    """Also the value of a ref, which a component passes on in the place of the ref."""
    ann = await SiteVisitor.named("ann")
    tags = """{% dref X %}{% dref X|floatformat %}{% dref_flag X %}{% enddref_flag %}{% dref_progress X %}
    {% dref_chart X %}{% dref_block X %}{% enddref_block %}"""
    source = "".join(tags.replace("X", each) for each in ("text", "status.value", "named"))
    assert await ann.open(source, text=text, status=DRef("test.status", text), named=DRef(text)) == {}


async def test_staff_who_may_view_refs_may_watch_every_listed_column():
    ann = await SiteVisitor.named("ann")
    assert await ann.may_watch({}, NAME) == []
    await User.objects.aupdate(is_staff=True)
    await ann.user.user_permissions.aadd(await Permission.objects.aget(codename="view_ref"))
    assert await ann.may_watch({}, NAME, NAME.replace(".name", ".id")) == [NAME]

"""How long a watch token lasts, and when its tag names the view that renews it."""

# ruff: noqa: F811 -- the fixtures are imported

import pytest

from dref_django.live.policy import AsRendered
from tests.browser.tags.signing_clock import now  # noqa: F401
from tests.live.access.rendered_site import VIEWS, SiteVisitor, _site, pytestmark, shown  # noqa: F401


@pytest.mark.parametrize(
    ("name", "max_age", "life"),
    [("ann", None, 901), ("guest", None, 901), ("anonymous", None, 3600), ("ann", 3600, 3600), ("ann", 60, 60)],
)
async def test_life(settings, now, name, max_age, life):
    settings.DREF_POLICY = AsRendered if max_age is None else type("Own", (AsRendered,), {"max_age": max_age})
    visitor = await SiteVisitor.named(name)
    rights = await visitor.open()
    now[0] += life
    assert await visitor.may_watch(rights) == ["test.views"]
    now[0] += 1
    assert await visitor.may_watch(rights) == []


async def test_page_is_told_to_renew_after_ten_rechecks():
    ann = await SiteVisitor.named("ann")
    assert (await ann.open())["test.views"].startswith("s:r600:")


async def test_visitor_cannot_prolong_a_token():
    ann = await SiteVisitor.named("ann")
    token = (await ann.open())["test.views"]
    assert await ann.may_watch({"test.views": token.replace(":r600:", ":r2000:")}) == []


@pytest.mark.parametrize(
    ("headers", "names_view"),
    [
        ({"Sec-Fetch-Dest": "document"}, False),
        ({"Sec-Fetch-Dest": "iframe"}, False),
        ({"Upgrade-Insecure-Requests": "1"}, False),
        ({"Sec-Fetch-Dest": "empty", "DRef-Refresh": "rights"}, False),
        ({"Sec-Fetch-Dest": "empty", "Referer": "https://testserver/page/?key=s3cret"}, False),
        ({"Sec-Fetch-Dest": "empty", "Referer": "https://testserver/other/"}, True),
        ({}, True),
    ],
)
async def test_only_the_tags_of_a_fragment_name_their_view(async_client, headers, names_view):
    shown["source"] = VIEWS
    page = (await async_client.get("/page/?key=s3cret", headers=headers)).text
    assert "data-right" in page
    assert ("s3cret" in page) is names_view

"""How long a watch token lasts, and when its tag names the view that renews it."""

# ruff: noqa: F811 -- the fixtures are imported

import pytest

from dref_django.live.policy import AsRendered
from tests.browser.tags.signing_clock import now  # noqa: F401
from tests.live.access.rendered_site import VIEWS, SiteVisitor, _site, pytestmark, shown, with_other_sign_ins  # noqa: F401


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


class Computed(AsRendered):
    max_age = property(lambda self: 7200)


class Assigned(AsRendered):
    def __init__(self):
        self.max_age = 7200


@pytest.mark.parametrize("policy", [Computed, Assigned])
async def test_max_age_need_not_be_a_number_in_the_class(settings, now, with_other_sign_ins, policy):
    settings.DREF_POLICY = policy
    ann = await SiteVisitor.named("ann")
    rights = await ann.open()
    now[0] += 7200
    assert await ann.may_watch(rights) == ["test.views"]


def note_the_source(get_response):
    def middleware(request):
        request.session.setdefault("source", "advertisement")
        return get_response(request)

    return middleware


@pytest.mark.parametrize(("address", "names"), [("/cached/", ["test.views"]), ("/page/", [])])
async def test_token_of_a_new_session_lasts_an_hour_only_in_a_cached_page(settings, now, address, names):
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, f"{__name__}.note_the_source"]
    await SiteVisitor().open(address=address)
    later = SiteVisitor()
    rights = await later.open(address=address)
    now[0] += 3000
    assert await later.may_watch(rights) == names


async def test_cached_fragment_names_its_view_after_a_renewal_has_rendered_it(async_client):
    shown["source"] = VIEWS
    await async_client.get("/cached/", headers={"DRef-Refresh": "rights"})
    assert 'data-view="/cached/"' in (await async_client.get("/cached/")).text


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

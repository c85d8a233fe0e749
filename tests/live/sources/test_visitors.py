"""A rollout decides for an open page as it did for the view, with what a middleware has set on the request."""

import json
from urllib.parse import urlencode

import pytest
from django.contrib.auth.models import User
from django.http import HttpResponse

from dref_django import Flag, is_refresh
from tests.live.access import handshakes
from tests.live.access.handshakes import WITH_TOKENS, socket, with_any_claim
from tests.live.access.rendered_site import SiteVisitor, _site, pytestmark  # noqa: F401
from tests.live.client import TIMEOUT

ann = handshakes.ann
install = handshakes.install
NAME = "dref.flag:beta"
TAG = "{% dref_flag beta %}new{% enddref_flag %}"


def strict(request):
    return {"company": request.company}


def lenient(request):
    return {"company": getattr(request, "company", None)}


def optional(request):
    return {"company": getattr(request, "parent_company", None) or request.user.last_name}


def private(request):
    return {"company": getattr(request, "_company", None)}


def of_session(request):
    return {"company": request.session["cart"]}


def of_language(request):
    return {"company": request.LANGUAGE_CODE}


async def of_user(request):
    return {"company": (await request.auser()).username}


@pytest.fixture
def paths(install):
    """The path of each request that has passed the middleware, which sets `company`."""
    paths = []

    @install
    def companies(request, get_response):
        paths.append(request.path)
        request.company = "acme"
        return get_response(request)

    return paths


@pytest.fixture
def opened(settings):
    async def open_page(visitor, function, **rules):
        settings.DREF_VISITOR_ATTRIBUTES = f"{__name__}.{function.__name__}"
        await Flag("beta").aroll_out(**rules)
        return await visitor.open(TAG, beta=Flag("beta"))

    return open_page


async def first_value(client, rights):
    await client.watch(NAME, rights=rights)
    return json.loads((await client.expect("snapshot"))["text"])


@with_any_claim
@pytest.mark.parametrize("function", [strict, lenient])
@pytest.mark.parametrize(("rule", "is_on"), [("where", True), ("exclude_where", False)])
async def test_socket_gets_the_middlewares_attributes(ann, opened, paths, claim, function, rule, is_on, caplog):
    rights = await opened(ann, function, percent=100, **{rule: {"company": "acme"}})
    async with socket(ann, **claim) as client:
        assert await first_value(client, rights) is is_on
        await Flag("beta").aroll_out(percent=100, where={"company": "x" if is_on else "acme"}, exclude_where={})
        assert await client.value(NAME) is not is_on
    assert paths == ["/page/", "/dref/ws/"]
    assert "DREF_VISITOR_ATTRIBUTES" not in caplog.text


@pytest.mark.parametrize(("function", "rules"), [(of_user, {"where": {"company": "ann"}}), (strict, {"percent": 100})])
async def test_middleware_runs_once_if_no_rule_needs_it(ann, opened, paths, function, rules):
    rights = await opened(ann, function, **rules)
    async with socket(ann, **WITH_TOKENS) as client:
        assert await first_value(client, rights) is True
    assert paths == ["/page/"]


@pytest.mark.usefixtures("paths")
@pytest.mark.parametrize(("function", "company"), [(strict, "acme"), (of_session, "guest")])
async def test_event_stream_gets_the_attributes_of_its_request(opened, function, company):
    guest = await SiteVisitor.named("guest")
    rights = await opened(guest, function, where={"company": company})
    stream = await guest.request("/events/", urlencode({"name": NAME, "rights": json.dumps(rights)}))
    while b"snapshot" not in (event := (await stream.receive_output(TIMEOUT))["body"]):
        pass
    assert b'"text":"true"' in event
    await stream.send_input({"type": "http.disconnect"})
    await stream.wait(TIMEOUT)


async def test_attribute_that_begins_as_none_arrives_with_a_recheck(ann, opened, install, limits):
    limits(RECHECK=0.05)
    companies = [None]
    install(lambda request, get_response: setattr(request, "company", companies[-1]) or get_response(request))
    rights = await opened(ann, lenient, where={"company": "acme"})
    async with socket(ann, **WITH_TOKENS) as client:
        assert await first_value(client, rights) is False
        companies.append("acme")
        await client.until(NAME, True)


@with_any_claim
async def test_changed_attribute_arrives_with_a_recheck(ann, opened, install, limits, claim):
    limits(RECHECK=0.05)
    companies = ["acme"]
    install(lambda request, get_response: setattr(request, "company", companies[-1]) or get_response(request))
    rights = await opened(ann, lenient, where={"company": "acme"})
    async with socket(ann, **claim) as client:
        assert await first_value(client, rights) is True
        companies.append("other")
        await client.until(NAME, False)


@with_any_claim
async def test_attribute_with_a_private_name_arrives_and_changes(ann, opened, install, limits, claim):
    limits(RECHECK=0.05)
    companies = ["acme"]
    install(lambda request, get_response: setattr(request, "_company", companies[-1]) or get_response(request))
    rights = await opened(ann, private, where={"company": "acme"})
    async with socket(ann, **claim) as client:
        assert await first_value(client, rights) is True
        companies.append("other")
        await client.until(NAME, False)


async def test_attributes_need_no_authentication_middleware(opened, paths, settings):
    settings.MIDDLEWARE = settings.MIDDLEWARE[-1:]
    rights = await opened(SiteVisitor(), lenient, where={"company": "acme"})
    async with socket(SiteVisitor(), **WITH_TOKENS) as client:
        assert await first_value(client, rights) is True


async def test_attributes_of_another_user_are_not_taken(ann, opened, paths, install):
    rights = await opened(ann, lenient, where={"company": "acme"})
    companies = handshakes.installed[-1]
    install(lambda request, get_response: setattr(request, "user", User(pk=0)) or companies(request, get_response))
    async with socket(ann, **WITH_TOKENS) as client:
        assert await first_value(client, rights) is False


async def test_one_refusal_does_not_freeze_an_attribute(ann, opened, install, limits):
    answers = ["acme"]

    @install
    def throttled(request, get_response):
        if answers[-1] == 429:
            return HttpResponse(status=answers.pop())
        request.company = answers[-1]
        return get_response(request)

    limits(RECHECK=0.05)
    rights = await opened(ann, lenient, where={"company": "acme"})
    async with socket(ann, **WITH_TOKENS) as client:
        assert await first_value(client, rights) is True
        answers.extend(["other", 429])
        await client.until(NAME, False)


async def test_middleware_is_not_asked_again_for_an_attribute_that_it_does_not_set(ann, opened, paths, limits):
    limits(RECHECK=0.05)
    rights = await opened(ann, optional, where={"company": "acme"})
    async with socket(ann, **WITH_TOKENS) as client:
        assert await first_value(client, rights) is False
        await User.objects.aupdate(last_name="acme")
        await client.until(NAME, True)
    assert paths == ["/page/", "/dref/ws/"]


async def test_flag_can_be_switched_off_while_the_middleware_fails(ann, opened, paths, install):
    rights = await opened(ann, lenient, where={"company": "acme"})
    install(lambda request, get_response: HttpResponse(status=503))
    async with socket(ann, **WITH_TOKENS) as client:
        await client.watch(NAME, rights=rights)
        await client.expect("error", code="back-end", names=[NAME])
        await Flag("beta").aset(False)
        await client.until(NAME, False)


async def test_flag_is_stale_while_the_middleware_fails(ann, opened, paths, install, limits):
    limits(RECHECK=0.05)
    rights = await opened(ann, lenient, percent=100, exclude_where={"company": "acme"})
    install(lambda request, get_response: HttpResponse(status=500))
    async with socket(ann, **WITH_TOKENS) as client:
        await client.watch(NAME, rights=rights)
        await client.expect("error", code="back-end", names=[NAME])
        handshakes.installed.pop()
        while (message := await client.hear())["type"] == "error":
            pass
        assert message["text"] == "false"


async def test_visitor_whom_the_middleware_rejects_keeps_the_flag(ann, opened, install, caplog):
    install(lambda request, get_response: HttpResponse(status=403) if is_refresh() else get_response(request))
    rights = await opened(ann, lenient, percent=100, exclude_where={"company": "acme"})
    async with socket(ann, **WITH_TOKENS) as client:
        assert await first_value(client, rights) is True
    assert "lacks what MIDDLEWARE sets" in caplog.text


async def test_language_is_the_browsers_and_not_that_of_the_sockets_path(ann, opened, install, settings):
    @install
    def as_with_an_unprefixed_language(request, get_response):
        request.LANGUAGE_CODE = "en" if is_refresh() else "de"
        return get_response(request)

    settings.MIDDLEWARE = ["django.middleware.locale.LocaleMiddleware", *settings.MIDDLEWARE]
    ann.browser.cookies[settings.LANGUAGE_COOKIE_NAME] = "de"
    rights = await opened(ann, of_language, where={"company": "de"})
    async with socket(ann) as client:
        assert await first_value(client, rights) is True

"""Every route of ours under the settings that projects turn on for all their views."""

import ast
import asyncio
import gc
import gzip
import json
import re
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from inspect import unwrap
from pathlib import Path
from urllib.parse import urlencode

import pytest
from asgiref.sync import sync_to_async
from django.contrib import admin
from django.contrib.auth.decorators import login_not_required
from django.contrib.auth.models import User
from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from django.core.handlers.asgi import ASGIHandler
from django.db import connections
from django.test import Client
from django.urls import include, path, resolve

import dref_django
from dref_django import DRef, Flag, Log, Series, schedule
from dref_django.core.hooks.view_exemptions import endpoint
from dref_django.live import ofrep
from dref_django.live.page_counts import counts
from dref_django.live.policy import AsyncPolicy, Policy
from dref_django.live.sse import events
from dref_django.monitoring.health import HealthView
from dref_django.monitoring.metrics import scrape, scrape_with_token
from dref_django.monitoring.view_checks import check_routes
from dref_django.testing import isolate
from tests import settings as project
from tests.support.dead_server import DEAD_PORT
from tests.support.own_logs import own_logs  # noqa: F401
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.probes import patient_probes  # noqa: F401

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "pg"])

urlpatterns = [
    path("admin/", admin.site.urls),
    path("events/", events),
    path("", include("dref_django.live.ofrep")),
    path("dref/", include("dref_django.urls")),
    path("health/", HealthView.as_view()),
    path("health/details/", HealthView.as_view(details=True)),
    path("metrics/", scrape),
    path("metrics/token/", scrape_with_token("sesame")),
]

LOGIN_REQUIRED = "django.contrib.auth.middleware.LoginRequiredMiddleware"
GZIP = "django.middleware.gzip.GZipMiddleware"
CACHE = ("django.middleware.cache.UpdateCacheMiddleware", "django.middleware.cache.FetchFromCacheMiddleware")
SETTINGS = {
    "ATOMIC_REQUESTS": (True, project.MIDDLEWARE),
    "login required": (False, [*project.MIDDLEWARE, LOGIN_REQUIRED]),
    "gzip": (False, [GZIP, *project.MIDDLEWARE]),
    "site-wide cache": (False, [CACHE[0], *project.MIDDLEWARE, CACHE[1]]),
    "all at once": (True, [CACHE[0], GZIP, *project.MIDDLEWARE, LOGIN_REQUIRED, CACHE[1]]),
}
CSRF = "c" * 32
ASK = json.dumps({"context": {}})
ADMIN = "/admin/dref_django/ref/"


@dataclass(frozen=True)
class Route:
    """`shows` is in the answer to a superuser. `is_open`: LoginRequiredMiddleware lets an anonymous client in."""

    url: str
    shows: str = ""
    post: str | None = None
    status: int = 200
    is_open: bool = False


STREAMS = [
    Route("/events/?name=test.motto", "Carpe diem", is_open=True),
    Route("/ofrep/v1/evaluate/flags", "refetchEvaluation", is_open=True),
]
ONE_FLAG = Route("/ofrep/v1/evaluate/flags/test-beta", "STATIC", ASK, is_open=True)
POLL = Route("/dref/poll/", "Carpe diem", is_open=True)
BY_POLICY = [
    *STREAMS,
    Route("/ofrep/v1/evaluate/flags", "test-beta", ASK, is_open=True),
    ONE_FLAG,
    POLL,
]
ROUTES = [
    *BY_POLICY,
    Route("/health/", '"state"', is_open=True),
    Route("/health/details/", "latency"),
    Route("/metrics/", "python_info"),
    Route("/metrics/token/", "python_info", is_open=True),
    Route(ADMIN, "test.motto"),
    Route(f"{ADMIN}settings/?q=shop", "Settings"),
    Route(f"{ADMIN}settings/test.motto/change/", "Carpe diem"),
    Route(f"{ADMIN}settings/test.motto/reset/", "Carpe diem"),
    Route(f"{ADMIN}flags/test-beta/change/", "For some"),
    Route(f"{ADMIN}settings/{__name__}.Shop/form/", "Carpe diem"),
    Route(f"{ADMIN}flags/", "test-beta"),
    Route(f"{ADMIN}locks/", "Locks"),
    Route(f"{ADMIN}locks/break/?kind=lock&name=report&token=1", post="", status=302),
    Route(f"{ADMIN}elections/", "Elections"),
    Route(f"{ADMIN}presence/", "Presence"),
    Route(f"{ADMIN}schedules/", "Schedules"),
    Route(f"{ADMIN}schedules/times/?name=billing", "billing"),
    Route(f"{ADMIN}series/", "test.revenue"),
    Route(f"{ADMIN}series/chart/?name=test.revenue", "test.revenue"),
    Route(f"{ADMIN}logs/", "test.orders"),
    Route(f"{ADMIN}logs/events/?name=test.orders", "Paid in full"),
    Route(f"{ADMIN}logs/consumer/?name=test.orders&consumer=billing", "test.orders:billing"),
    Route(f"{ADMIN}limits/", "Rates"),
    Route(f"{ADMIN}health/", "memory"),
    Route(f"{ADMIN}health/accept/", post="", status=302),
    Route(f"{ADMIN}test.motto/change/", "Carpe diem"),
    Route(f"{ADMIN}test.motto/delete/", "test.motto"),
]


class Silent(Policy):
    """Written for a site on which only those who have signed in reach a view."""

    def allows(self, user, ref_name, action):
        return action == "watch"


class Public(Silent):
    login_required = False


class Private(Silent):
    login_required = True


class Querying(AsyncPolicy):
    async def allows(self, user, ref_name, action):
        return await User.objects.using("pg").acount() == 0


def querying(get_response):
    """A middleware that connects after the view has returned, as the one that saves sessions does."""
    return lambda request: (get_response(request), User.objects.using("pg").count())[0]


@pytest.fixture(autouse=True)
def shop(settings, monkeypatch, own_schedules, own_logs):  # noqa: F811
    settings.ROOT_URLCONF, settings.DREF_POLICY, settings.DREF_LIVE = __name__, Public, {"HEARTBEAT": FOR_EVER}
    monkeypatch.setattr(ofrep, "PING", FOR_EVER)
    with isolate({"BACKEND": "memory", "TIMEOUT": PATIENCE}):
        made = type("Shop", (), {"__module__": __name__, "motto": DRef("test.motto", ""), "beta": Flag("test-beta")})
        made.motto.set("Carpe diem")
        made.revenue = Series("test.revenue")
        made.revenue.add(5)
        made.revenue.flush()
        made.orders = Log("test.orders")
        made.orders.append("Paid in full")
        made.orders.consumer("billing")(print)
        schedule(every=3600, name="billing")(print)
        yield made
    cache.clear()


@pytest.fixture
def under(settings, monkeypatch):
    def turn_on(name):
        is_atomic, settings.MIDDLEWARE = SETTINGS[name]
        for alias in ("default", "pg"):  # other tests add aliases of their own
            monkeypatch.setitem(connections.settings[alias], "ATOMIC_REQUESTS", is_atomic)

    return turn_on


@pytest.fixture
def session():
    client = Client()
    client.force_login(User.objects.create_superuser("ann"))
    return client.cookies["sessionid"].value


class Answer:
    """A browser's side of one request to Django's real ASGI handler. It reads only when it is asked to."""

    def __init__(self):
        self.sent, self.received = asyncio.Queue(), asyncio.Queue(1)
        self.text, self._has_more = "", True

    async def _next(self):
        return await asyncio.wait_for(self.received.get(), PATIENCE)

    async def start(self):
        start = await self._next()
        self.status = start["status"]
        self.headers = {name.decode().lower(): value.decode() for name, value in start["headers"]}

    async def read(self, until=None):
        while self._has_more and not (until and until in self.text):
            part = await self._next()
            body, self._has_more = part.get("body", b""), part.get("more_body", False)
            self.text += (gzip.decompress(body) if self.headers.get("content-encoding") == "gzip" else body).decode()
        return self.text


@asynccontextmanager
async def asking(route, session="", **headers):
    url, _, query = route.url.partition("?")
    own = {"cookie": f"csrftoken={CSRF}; sessionid={session}", "x-csrftoken": CSRF, "host": "testserver"}
    own |= {"accept-encoding": "gzip", "authorization": "Bearer sesame"}
    own |= {"content-type": "application/json" if route.post == ASK else "application/x-www-form-urlencoded"}
    if url == "/dref/poll/":
        own |= {"dref-refresh": "poll", "dref-poll": json.dumps({"names": ["test.motto"]})}
    own |= {name.replace("_", "-"): value for name, value in headers.items()}
    scope = {"type": "http", "method": "GET" if route.post is None else "POST", "path": url, "query_string": query}
    scope["headers"] = [(name.encode(), value.encode()) for name, value in own.items()]
    answer = Answer()
    answer.sent.put_nowait({"type": "http.request", "body": (route.post or "").encode()})
    handler = asyncio.create_task(ASGIHandler()(scope, answer.sent.get, answer.received.put))
    try:
        await answer.start()
        yield answer
    finally:
        answer.sent.put_nowait({"type": "http.disconnect"})
        await asyncio.wait_for(handler, PATIENCE)


async def fetch(route, session="", **headers):
    async with asking(route, session, **headers) as answer:
        await answer.read(until=route.shows)
    return answer


async def until(condition):
    async with asyncio.timeout(PATIENCE):
        while not await sync_to_async(condition)():
            pass


def views_in_the_package():
    """Public functions that make a response of a request, or return such a function, and class-based views."""
    root = Path(dref_django.__file__).parent
    for file in root.rglob("*.py"):
        module = ".".join(file.relative_to(root.parent).with_suffix("").parts)
        for node in [] if ".admin" in module else ast.parse(file.read_text()).body:
            if isinstance(node, ast.ClassDef):
                is_view = any(ast.unparse(base).endswith("View") for base in node.bases)
            elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.returns:
                signature = f"{ast.unparse(node.args)} -> {ast.unparse(node.returns)}"
                is_view = bool(re.search(r"^request: [^>]*-> \w*Response|-> Callable\[\[\w*Request\]", signature))
            else:
                continue
            if is_view and not re.search("^_|middleware$", node.name):
                yield f"{module}.{node.name}"


def test_table_has_every_route():
    reached = {resolve(route.url.partition("?")[0]).func for route in ROUTES}
    (pages,) = [each for each in urlpatterns[0].url_patterns if str(each.pattern) == "dref_django/ref/"]
    assert not [str(each.pattern) for each in [*pages.url_patterns, *ofrep.urlpatterns] if each.callback not in reached]
    views = [getattr(view, "view_class", unwrap(view)) for view in reached]
    names = {f"{view.__module__}.{view.__qualname__.partition('.')[0]}" for view in views}
    assert {name for name in names if ".admin." not in name} == set(views_in_the_package())


@pytest.mark.parametrize("name", SETTINGS)
async def test_every_route_works_and_no_answer_is_kept(name, under, session):
    under(name)
    for route in ROUTES:
        answer = await fetch(route, session)
        assert (route, answer.status, route.shows in answer.text) == (route, route.status, True)
        assert "login" not in answer.headers.get("location", ""), route
        assert "no-store" in answer.headers.get("cache-control", ""), route
        assert not cache._cache, route


@pytest.mark.parametrize("name", ["login required", "all at once"])
async def test_anonymous_clients_reach_only_the_routes_that_guard_themselves(name, under):
    under(name)
    for route in ROUTES:
        answer = await fetch(route)
        if route.is_open:
            assert (route, answer.status, route.shows in answer.text) == (route, 200, True)
        else:
            assert (route, answer.status, "login" in answer.headers["location"]) == (route, 302, True)
    assert "latency" not in (await fetch(Route("/health/"))).text


@pytest.mark.parametrize("policy", [Silent, Private])
async def test_policy_that_relies_on_the_middleware_stays_behind_it(policy, under, settings, session):
    under("login required")
    settings.DREF_POLICY = policy
    for route in BY_POLICY:
        assert [(await fetch(route, each)).status for each in ("", session)] == [302, 200]


async def test_default_policy_itself_denies_anonymous_visitors(under, settings):
    under("login required")
    del settings.DREF_POLICY
    assert '"forbidden"' in (await fetch(Route("/events/?name=test.motto", "forbidden"))).text
    assert (await fetch(ONE_FLAG)).status == 404
    poll = await fetch(POLL)
    assert '"forbidden"' in poll.text
    assert "Carpe diem" not in poll.text


@pytest.mark.parametrize("header", ["", "Bearer", "Bearer sesam", "Basic sesame", "Bearer sésame"])
async def test_metrics_need_their_token(header, session):
    answer = await fetch(Route("/metrics/token/"), session, authorization=header)
    assert (answer.status, answer.headers["www-authenticate"]) == (401, "Bearer")


@pytest.mark.parametrize("token", ["", " ", None])
def test_metrics_refuse_an_empty_token(token):
    with pytest.raises(ImproperlyConfigured, match="needs a token"):
        scrape_with_token(token)


def test_check_names_the_routes_that_the_middleware_closes_unasked(under, settings, monkeypatch):
    def warned():
        return [re.search("'(.*)'", each.msg)[1] for each in check_routes()]

    assert warned() == []
    under("login required")
    assert warned() == ["health/details/", "metrics/"]
    settings.DREF_POLICY = Silent
    assert warned()[:2] == ["events/", "ofrep/v1/evaluate/flags"]
    settings.DREF_POLICY = Private
    monkeypatch.setattr(scrape, "login_required", True, raising=False)  # so that the next line is undone
    login_not_required(scrape)
    assert warned() == ["health/details/"]


async def test_admin_changes_a_value(under, session, shop):
    under("all at once")
    form = urlencode({"value": '"Memento mori"', "version": await shop.motto.aversion()})
    assert (await fetch(Route(f"{ADMIN}test.motto/change/", post=form), session)).status == 302
    assert await shop.motto.aget() == "Memento mori"


async def test_compressed_flags_are_not_sent_again(under):
    under("gzip")
    many = [Flag(f"test-beta-{number}") for number in range(20)]
    first = await fetch(BY_POLICY[2])
    assert (first.headers["content-encoding"], many[-1].name in first.text) == ("gzip", True)
    assert (await fetch(BY_POLICY[2], if_none_match=first.headers["etag"])).status == 304


@pytest.mark.parametrize("url", ["/health/", "/metrics/"])
async def test_probes_answer_while_a_database_is_away(url, under, monkeypatch):
    under("ATOMIC_REQUESTS")
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings["pg"], "PORT", str(DEAD_PORT))
        assert (await fetch(Route(url))).status == 200


def test_database_that_is_added_later_is_left_out_too(monkeypatch):
    view = endpoint(lambda request: None)
    with monkeypatch.context() as patch:
        patch.setitem(connections.settings, "tenant", {"ATOMIC_REQUESTS": True})
        assert ASGIHandler().make_view_atomic(view) is view


def open_connections():
    with closing(connections["pg"]) as own, own.cursor() as cursor:
        cursor.execute(
            "SELECT pid FROM pg_stat_activity"
            " WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )
        return {pid for (pid,) in cursor.fetchall()}


@pytest.mark.parametrize("route", STREAMS, ids=["events", "ofrep"])
@pytest.mark.parametrize("user", ["middleware", "policy"])
async def test_stream_holds_no_database_connection(route, user, settings, monkeypatch):
    monkeypatch.setitem(connections.settings["pg"], "CONN_MAX_AGE", None)
    if user == "middleware":
        settings.MIDDLEWARE = [f"{__name__}.querying", *project.MIDDLEWARE]
    else:
        settings.DREF_POLICY = Querying
    before = await sync_to_async(open_connections)()
    async with asking(route) as answer:
        assert route.shows in await answer.read(until=route.shows)
        await until(lambda: open_connections() <= before)


@pytest.mark.parametrize("is_stalled", [False, True], ids=["idle", "during a send"])
async def test_stream_ends_with_its_page(is_stalled, under, shop):
    under("all at once")
    gc.disable()  # it would end a forgotten generator, at some time
    try:
        async with asking(Route("/events/?name=test.motto")) as answer:
            await (until(answer.received.full) if is_stalled else answer.read(until="Carpe diem"))
            await until(lambda: counts("default").sockets == 1)
        await until(lambda: counts("default").sockets == 0)
    finally:
        gc.enable()

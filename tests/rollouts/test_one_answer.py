"""One visitor has one answer, whoever asks and however the project authenticates."""

import ninja
import pytest
from asgiref.sync import async_to_sync
from channels.auth import AuthMiddlewareStack
from channels.db import database_sync_to_async
from django.contrib.auth.middleware import RemoteUserMiddleware
from django.contrib.auth.models import Group, User
from django.test import AsyncClient, Client
from django.urls import path
from django.utils.functional import SimpleLazyObject

from dref_django.live.consumers import DRefConsumer
from dref_django.live.policy import Policy
from dref_django.rollouts.visitor import COOKIE
from tests.live.client import Client as Page
from tests.rollouts.flag_views import REST_VIEWS, VIEWS, flag, urlpatterns, user_of
from tests.rollouts.middleware import MIDDLEWARE
from tests.support.on_mysql import is_on_mysql

# A socket closes the connection of a TestCase, except to SQLite in memory.
pytestmark = pytest.mark.django_db(transaction=is_on_mysql())

PEOPLE = {1: "ann", 2: "bob", 3: "cyd", 4: "dan"}
"""Ann is staff, Bob is in the group beta. Ann and Dan work for acme, the others for initech."""
RULES = {
    "users": ({"users": [3]}, {"cyd"}),
    "staff": ({"staff": True}, {"ann"}),
    "groups": ({"groups": ["beta"]}, {"bob"}),
    "percent": ({"percent": 50}, {"cyd", "dan"}),
    "where": ({"where": {"company": "acme"}}, {"ann", "dan"}),
    "signed in": ({"where": {"signed_in": True}}, {"ann", "bob", "cyd", "dan"}),
    "percent_by": ({"percent": 16, "percent_by": "company"}, {"bob", "cyd"}),
    "excluded user or group": ({"percent": 100, "exclude_users": [1], "exclude_groups": ["beta"]}, {"cyd", "dan"}),
    "excluded company": ({"percent": 100, "staff": True, "exclude_where": {"company": "acme"}}, {"bob", "cyd"}),
}


def attributes(request):
    """Makes a query, as most do."""
    company = User.objects.filter(pk=request.user.pk).values_list("last_name", flat=True).first()
    return {"company": company, "country": request.headers.get("X-Country")}


class Open(Policy):
    needs_middleware = False

    def allows(self, user, ref_name, action):
        return action == "watch"


# --- ways to authenticate ---------------------------------------------------------------------------------------------


def token_middleware(get_response):
    def middleware(request):
        request.user = user_of(request.headers["Authorization"])
        return get_response(request)

    return middleware


def lazy_token_middleware(get_response):
    def middleware(request):
        request.user = SimpleLazyObject(lambda: user_of(request.headers["Authorization"]))
        return get_response(request)

    return middleware


def remote_user_middleware(get_response):
    middleware = RemoteUserMiddleware(get_response)
    middleware.header = "HTTP_X_USER"
    return middleware


AUTHENTICATION = {
    "session": [],
    "remote user": [f"{__name__}.remote_user_middleware"],
    "token middleware": [f"{__name__}.token_middleware"],
    "lazy token middleware": [f"{__name__}.lazy_token_middleware"],
}

# --- those who ask ----------------------------------------------------------------------------------------------------


class Browser:
    def __init__(self, user, way, kind=Client):
        self.user, self.way, self.client = user, way, kind()
        self.headers = {"X-User": user.username, "Authorization": f"Token {user.username}"}
        self.client.cookies[COOKIE] = "from-before-signing-in"
        if way == "session":
            self.client.force_login(user)

    def get(self, name):
        get = self.client.get if isinstance(self.client, Client) else async_to_sync(self._aget)
        response = get(f"/{name}", headers=self.headers)
        return response.status_code != 404 and {"True": True, "False": False}[response.text]

    async def _aget(self, url, **options):
        return await self.client.get(url, **options)

    def ofrep(self):
        body, url = {"context": {"targetingKey": "device"}}, "/ofrep/v1/evaluate/flags/table"
        headers = {name: value for name, value in self.headers.items() if "token" in self.way or name == "X-User"}
        return self.client.post(url, body, content_type="application/json", headers=headers).json()["value"]

    @async_to_sync
    async def websocket(self):
        """The answers of a live page, and of a consumer that asks with its scope."""
        answers, consumer = {}, DRefConsumer.as_asgi()

        async def application(scope, receive, send):
            if "token" in self.way:
                scope = {**scope, "user": await database_sync_to_async(user_of)(self.headers["Authorization"])}
            scope["headers"] += [(name.lower().encode(), value.encode()) for name, value in self.headers.items()]
            answers["scope"] = await flag.aon(scope)
            await consumer(scope, receive, send)

        cookie = "; ".join(f"{name}={each.value}" for name, each in self.client.cookies.items())
        async with Page(cookie=cookie, application=AuthMiddlewareStack(application)) as page:
            await page.expect("hello")
            await page.watch("dref.flag:table")
            return {**answers, "live page": await page.value("dref.flag:table")}


def in_a_task(user):
    return {
        "task with a user": flag.on(User.objects.get(pk=user.pk)),
        "task with a key": flag.on(user.pk),
        "task with a mapping": flag.on({"key": user.pk, "country": "de"}),
        "async task with a key": async_to_sync(flag.aon)(str(user.pk)),
    }


@pytest.fixture
def people(checkout, settings):
    settings.ROOT_URLCONF, settings.DREF_POLICY = "tests.rollouts.flag_views", f"{__name__}.Open"
    settings.DREF_VISITOR_ATTRIBUTES = f"{__name__}.attributes"
    settings.MIDDLEWARE = MIDDLEWARE
    users = [
        User.objects.create(pk=pk, username=name, is_staff=pk == 1, last_name="acme" if pk in (1, 4) else "initech")
        for pk, name in PEOPLE.items()
    ]
    users[1].groups.add(Group.objects.create(name="beta"))
    return users


def check_table(people, ask, caplog):
    for title, (rules, expected) in RULES.items():
        flag.rollout.delete()
        flag.roll_out(**rules)
        for user in people:
            answers = ask(user)
            assert answers == dict.fromkeys(answers, user.username in expected), (title, user)
    assert not [record for record in caplog.records if record.name == "dref_django"]


@pytest.mark.trial
@pytest.mark.parametrize("way", AUTHENTICATION)
def test_everybody_who_asks_gets_the_same_answer(way, people, settings, caplog):
    settings.MIDDLEWARE = [*MIDDLEWARE[:2], *AUTHENTICATION[way], MIDDLEWARE[2]]
    if way == "remote user":
        settings.AUTHENTICATION_BACKENDS = ["django.contrib.auth.backends.RemoteUserBackend"]
    browsers = {user: (Browser(user, way), Browser(user, way, AsyncClient)) for user in people}

    def ask(user):
        wsgi, asgi = browsers[user]
        return {
            **{name: wsgi.get(name) for name in VIEWS},
            **{f"{name} under ASGI": asgi.get(name) for name in ("sync", "async", "async-tag")},
            "OFREP": wsgi.ofrep(),
            **wsgi.websocket(),
            **in_a_task(user),
        }

    check_table(people, ask, caplog)


@pytest.mark.parametrize("is_signed_in", [False, True])
def test_a_token_counts_beside_a_session_cookie(people, settings, is_signed_in):
    settings.MIDDLEWARE = [*MIDDLEWARE[:2], *AUTHENTICATION["token middleware"], MIDDLEWARE[2]]
    flag.roll_out(users=[3])
    for user in (people[0], people[2]):
        browser = Browser(user, "token middleware")
        if is_signed_in:
            browser.client.force_login(people[0])
        browser.client.session.save()
        answers = {"view": browser.get("sync"), **browser.websocket()}
        assert answers == dict.fromkeys(answers, user.pk == 3)


def test_with_tokens_of_rest_framework(people, caplog):
    browsers = {user: Browser(user, "rest") for user in people}
    check_table(people, lambda user: {name: browsers[user].get(name) for name in REST_VIEWS}, caplog)


def test_with_tokens_of_ninja(people, caplog):
    router = ninja.Router()

    @router.get("/", auth=lambda request: user_of(request.headers["Authorization"]))
    def ask_ninja(request):
        return flag.on(request)

    api = ninja.NinjaAPI(urls_namespace="rollouts")
    api.add_router("", router)
    urlpatterns.append(path("ninja/", api.urls))
    try:
        ask = lambda user: Client().get("/ninja/", headers={"Authorization": user.username}).json()  # noqa: E731
        check_table(people, lambda user: {"ninja": ask(user)}, caplog)
    finally:
        urlpatterns.pop()

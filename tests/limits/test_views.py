"""`@limit` on every kind of view."""

import importlib
import sys
from functools import partial
from types import ModuleType

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.core.exceptions import ImproperlyConfigured
from django.http import HttpResponse, JsonResponse
from django.test import AsyncClient, Client
from django.urls import path
from django.utils.decorators import method_decorator
from django.utils.functional import classproperty
from django.views import View
from django.views.decorators.csrf import csrf_exempt
from django.views.generic import RedirectView

from dref_django import Limit, limit
from dref_django.limits import catalog
from dref_django.limits.limit import declared_limits
from tests.support.kinds import installed, make

pytestmark = pytest.mark.usefixtures("clock")


def plain(request, word=""):
    return HttpResponse(word)


async def awaiting(request):
    return HttpResponse()


def class_of(is_async, decorator=lambda handler: handler):
    def get(self, request):
        return HttpResponse()

    async def aget(self, request):
        return HttpResponse()

    return type("Page", (View,), {"get": decorator(aget if is_async else get), "__module__": __name__})


@pytest.fixture
def route(settings):
    """Serves views at /0, /1 ..."""

    def serve(*views):
        urls = ModuleType("urls")
        urls.urlpatterns = [path(str(number), view) for number, view in enumerate(views)]
        settings.ROOT_URLCONF = urls

    return serve


def codes(*numbers, client=None, method="get", **options):
    return [getattr(client or Client(), method)(f"/{number}", **options).status_code for number in numbers]


def names():
    return [each.name.removeprefix(f"{__name__}.") for each in declared_limits()]


FORMS = {
    "function": lambda guard, is_async: guard(awaiting if is_async else plain),
    "partial": lambda guard, is_async: guard(partial(awaiting if is_async else plain)),
    "class": lambda guard, is_async: guard(class_of(is_async)).as_view(),
    "method": lambda guard, is_async: class_of(is_async, guard).as_view(),
    "as_view": lambda guard, is_async: guard(class_of(is_async).as_view()),
    "method_decorator": lambda guard, is_async: class_of(is_async, method_decorator(guard)).as_view(),
    "dispatch": lambda guard, is_async: method_decorator([guard, csrf_exempt], "dispatch")(
        class_of(is_async)
    ).as_view(),
}


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
def test_a_refusal_is_a_429_under_wsgi_and_asgi(route, clock, form, is_async):
    route(FORMS[form](limit("2/m"), is_async))
    ways = [Client().get, async_to_sync(AsyncClient().get)]
    passed = [get("/0") for get in ways]
    assert [(response.status_code, "Retry-After" in response) for response in passed] == [(200, False)] * 2
    clock.advance(0.5)
    for response in (get("/0") for get in ways):
        assert (response.status_code, response["Retry-After"]) == (429, "60")
        assert "no-store" in response["Cache-Control"]
        assert "RateLimit" not in response
    assert codes(0, REMOTE_ADDR="203.0.113.7") == [200]
    clock.advance(60)
    assert codes(0) == [200]


async def by_language(request):
    return request.GET.get("language")


@pytest.mark.django_db
@pytest.mark.parametrize("view", [plain, awaiting])
@pytest.mark.parametrize(
    ("by", "expected"),
    [
        ("ip", [200, 200, 429, 429, 200]),
        ("user", [200, 429, 200, 200, 200]),
        ("user_or_ip", [200, 429, 200, 200, 200]),
        ("everybody", [200, 429, 429, 429, 429]),
        (lambda request: request.user.username, [200, 429, 200, 200, 200]),
        (lambda request: (request.user, "export"), [200, 429, 200, 200, 200]),
        (by_language, [200, 200, 429, 429, 200]),
    ],
)
def test_by(route, view, by, expected):
    route(limit("1/m", by=by)(view))
    ada, bob = Client(), Client()
    ada.force_login(User.objects.create(username="ada"))
    bob.force_login(User.objects.create(username="bob"))
    visits = [(ada, 1), (ada, 2), (bob, 1), (Client(), 1), (Client(), 3)]
    assert [codes(0, client=client, REMOTE_ADDR=f"203.0.113.{host}")[0] for client, host in visits] == expected


@pytest.mark.parametrize("view", [plain, awaiting])
def test_only_the_given_methods_count(route, view):
    route(limit("1/m", methods="post")(view), limit("1/m", methods=["GET"])(view))
    assert codes(0, 0, method="head") == [200, 200]
    assert codes(0, 0) + codes(0, 0, method="post") == [200, 200, 200, 429]
    assert codes(1) + codes(1, method="head") == [200, 429]


def test_views_share_a_limit_or_a_name(route):
    shared = Limit("shared", "1/m")
    route(*(guard(view) for guard in (limit(shared), limit("1/m", name="named")) for view in (plain, awaiting)))
    assert codes(0, 1, 2, 3) == [200, 429, 200, 429]
    shared.reset("127.0.0.1")
    assert codes(1) == [200]


def test_limit_counts_on_the_backend_that_it_names(route, request):
    with installed(make("memory", request), "other"):
        route(limit("1/m", name="named", using="other")(plain))
        assert codes(0) == [200]
        assert not Limit("named", "1/m", using="other").take("127.0.0.1")


def test_operators_find_the_limits_of_views_that_no_request_has_loaded(settings):
    patterns = classproperty(lambda cls: [path("", limit("1/m", name="lazy")(plain))])
    settings.ROOT_URLCONF = type("Urls", (), {"urlpatterns": patterns})
    assert "lazy" in [each.name for each in catalog.limits("default")]
    assert catalog.limits("other") == []


def test_request_may_be_passed_by_name(rf):
    view = limit("1/m")(plain)
    assert [view(request=rf.get("/")).status_code for _ in range(2)] == [200, 429]


def test_shared_limit_takes_no_further_rate():
    with pytest.raises(ValueError, match="has its own rates"):
        limit(Limit("shared", "1/m"), "5/h")


def test_default_name_is_the_path_of_a_class_based_view(route):
    route(limit("1/m")(RedirectView.as_view()))
    assert names() == ["django.views.generic.base.RedirectView:ip"]


def in_json(request, verdict):
    return JsonResponse({"wait": round(verdict.retry_after)}, status=420)


@pytest.mark.parametrize("view", [plain, awaiting])
def test_a_response_of_the_project(route, settings, view):
    settings.DREF_LIMITS = {"RESPONSE": f"{__name__}.in_json"}
    route(limit("0/m")(view), limit("0/m", response=lambda request, verdict: HttpResponse(status=403))(view))
    response = Client().get("/0")
    assert (response.status_code, response.json(), response["Retry-After"]) == (420, {"wait": 60}, "60")
    assert "no-store" in response["Cache-Control"]
    assert codes(1) == [403]


def test_the_draft_header(route):
    route(limit("2/m", name='lög"in', headers=True)(limit("9/m", headers=True)(plain)))
    assert [Client().get("/0")["RateLimit"] for _ in range(3)][::2] == [
        '"l%C3%B6g%22in";r=1, "ip";r=8',
        '"l%C3%B6g%22in";r=0;t=61',
    ]


class TestDefaultNames:
    def test_views_that_look_alike_do_not_share_counts(self, route):
        guard, others = limit("1/m"), [type(name, (class_of(False),), {}) for name in "AB"]
        route(
            *(guard(RedirectView.as_view(url=url)) for url in ("/a", "/b")),
            *(guard(partial(plain, word=word)) for word in "ab"),
            guard(lambda request: HttpResponse("a")),
            guard(lambda request: HttpResponse("b")),
            guard(plain),
            guard(plain),
            *(method_decorator(guard, "dispatch")(each).as_view() for each in others),
        )
        assert 429 not in codes(*range(10))
        assert codes(*range(10)) == [429] * 10

    def test_stacked_limits_count_a_request_once_each(self, route):
        stacked = method_decorator([limit("2/m"), limit("3/m"), limit("4/m", by="everybody")], "get")
        route(limit("2/m")(limit("3/m")(plain)), stacked(type("Stacked", (class_of(False),), {})).as_view())
        assert codes(0, 0, 0, 1, 1, 1) == [200, 200, 429] * 2
        assert names() == ["Stacked.get:everybody", "Stacked.get:ip", "Stacked.get:ip#2", "plain:ip", "plain:ip#2"]

    def test_a_view_that_is_decorated_for_each_request_is_limited(self, route):
        def view(request):
            return limit("1/m", by=lambda request: "a")(RedirectView.as_view(url="/"))(request)

        route(view)
        assert codes(0, 0) == [302, 429]

    def test_views_of_one_factory_do_not_share_counts(self, route):
        def function_for(word):
            return limit("1/m")(lambda request: HttpResponse(word))

        factories = [
            function_for,
            lambda word: limit("1/m")(class_of(False)).as_view(),
            lambda word: class_of(False, limit("1/m")).as_view(),
            lambda word: limit("1/m")(partial(plain, word=[word])),
        ]
        route(*(factory(word) for factory in factories for word in "ab"))
        assert codes(*range(8)) == [200] * 8
        assert codes(*range(8)) == [429] * 8

    def test_a_urlconf_that_a_request_imports_keeps_its_counts_when_reloaded(self, settings, tmp_path, monkeypatch):
        (tmp_path / "limited_urls.py").write_text(
            f"from {__name__} import limit, path, plain\n"
            "urlpatterns = [path(number, limit('1/m')(plain)) for number in '01']"
        )
        monkeypatch.syspath_prepend(tmp_path)
        settings.ROOT_URLCONF = "limited_urls"
        try:
            assert codes(0, 1) == [200, 200]
            settings.ROOT_URLCONF = importlib.reload(sys.modules["limited_urls"])
            assert codes(0, 1) == [429, 429]
        finally:
            sys.modules.pop("limited_urls", None)

    def test_what_a_request_brings_makes_no_new_limit(self, route):
        route(lambda request: limit("1/m")(partial(plain, word=request.GET["word"]))(request))
        assert codes("0?word=a", "0?word=b", "0?word=c") == [200, 429, 429]

    def test_two_functions_that_limit_one_view_during_requests_must_name_their_limits(self, route):
        route(
            lambda request: limit("1/m")(plain)(request, "a"),
            lambda request: limit("1/h")(plain)(request, "b"),  # another period has other counts
            lambda request: limit("5/m")(plain)(request, "c"),
        )
        assert codes(0, 1, 0, 1) == [200, 200, 429, 429]
        with pytest.raises(ImproperlyConfigured, match=r"test_views.py:\d+ and .*Give each its own name="):
            codes(2)

    def test_one_function_may_choose_the_rate_for_each_request(self, route):
        def view(request):
            guard = limit("3/m") if "pro" in request.GET else limit("1/m")
            return guard(plain)(request)

        route(view)
        assert codes(0, 0, "0?pro") == [200, 429, 200]

    @pytest.mark.parametrize(("name", "order"), [("Forward", [0, 1]), ("Backward", [1, 0])])
    def test_classes_of_one_factory_are_numbered_whatever_the_order_of_requests(self, route, name, order):
        unlimited, *pages = [type(name, (class_of(False),), {}) for _ in range(3)]
        route(*(method_decorator(limit("1/m"), "get")(page).as_view() for page in pages), unlimited.as_view())
        assert codes(order[0]) == [200]
        assert names() == [[f"{name}.get:ip", f"{name}#2.get:ip"][order[0]]]
        assert codes(order[1], 0, 1) == [200, 429, 429]

    def test_class_that_is_made_for_each_request_is_limited(self, route):
        def view(request):
            page = class_of(False, method_decorator(limit("1/m")))
            return page.as_view()(request)

        route(view)
        assert codes(0, 0) == [200, 429]

    @pytest.mark.parametrize("is_list", [True, False])
    def test_limits_of_one_method_that_one_function_makes(self, route, is_list):
        def per(field):
            return limit("1/m", by=lambda request: request.GET[field])

        def in_turn(method):
            return method_decorator(per("sender"))(method_decorator(per("recipient"))(method))

        route(class_of(False, method_decorator([per("sender"), per("recipient")]) if is_list else in_turn).as_view())
        assert codes("0?sender=a&recipient=b", "0?sender=b&recipient=a", "0?sender=a&recipient=c") == [200, 200, 429]

    def test_limits_of_one_method_that_differ_only_in_their_keys(self, route):
        def field(name):
            return lambda request: request.GET.get(name)

        def anew_for_each_request(view):
            return limit("1/m")(view)

        guards = [limit("1/m", by=field("user")), limit("1/m", by=field("mail")), anew_for_each_request]
        route(class_of(False, method_decorator(guards)).as_view())
        assert codes(0) + codes("0?user=a&mail=b") == [200, 429]

    def test_long_ones_are_shortened(self, route):
        route(*(limit("1/m")(type(first + "x" * 200, (class_of(False),), {})).as_view() for first in "AB"))
        assert codes(0, 1, 0) == [200, 200, 429]


@pytest.mark.parametrize(
    ("declare", "said"),
    [
        (lambda: limit(plain), "a rate must be a string"),
        (limit, "1 to 8 rates"),
        (lambda: limit("5/m", by="IP address"), "by must be one of"),
        (lambda: limit("5/m", methods="PSOT"), "HTTP methods"),
        (lambda: limit("5/m", response="shop.views.refused"), "response must be a function"),
        (lambda: limit("5/m", methods=[]), "HTTP methods"),
        (lambda: limit(Limit("x", "1/m"), unavailable="allow"), "Pass them to the Limit"),
        (lambda: limit("5/m")(plain)(7), r"use Limit.take\(\)"),
    ],
)
def test_mistakes_are_named(declare, said):
    with pytest.raises((TypeError, ValueError), match=said):
        declare()


def test_async_generator_is_rejected():
    async def events(request):
        yield "hi"

    with pytest.raises(TypeError, match="because it is an async generator"):
        limit("1/m")(events)


def test_plain_generator_and_async_view_are_accepted():
    def items(request):  # django-ninja collects it for `response=list[...]`
        yield 1

    limit("1/m")(items)
    limit("1/m")(awaiting)

"""Services ask by OFREP: OpenFeature's own Python provider against a real server, with and without credentials."""

import logging
from dataclasses import dataclass
from decimal import Decimal

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.contrib.auth.models import User
from django.core import checks
from django.test import AsyncClient, Client
from django.urls import include, path
from django.views.debug import ExceptionReporter
from openfeature import api
from openfeature.contrib.provider.ofrep import OFREPProvider
from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import ErrorCode
from pytest_django.live_server_helper import LiveServer

from dref_django import Counter, DRef, Flag
from dref_django.live.callers import Service
from dref_django.live.policy import Policy
from dref_django.testing import isolate
from tests.live.ofrep_site import FLAGS, ask
from tests.rollouts.middleware import MIDDLEWARE
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.django_db(transaction=True)

KEY, OLD_KEY, OTHER_KEY = "k" * 32, "o" * 32, "m" * 32
LOGIN_REQUIRED = "django.contrib.auth.middleware.LoginRequiredMiddleware"

urlpatterns = [path("", include("dref_django.live.ofrep"))]


class ShopPolicy(Policy):
    def allows(self, user, ref_name, action):
        if isinstance(user, Service):
            return ref_name.startswith(f"{user.name}.")
        return ref_name.startswith("public.") or user.is_authenticated


@dataclass
class Limits:
    seats: int = 3


def by_token(request):
    token = request.headers.get("Authorization", "").removeprefix("Token ")
    return Service("billing") if token == "robot" else User.objects.filter(username=token).first()


async def by_token_in_coroutine(request):
    return await sync_to_async(by_token)(request)


def token_middleware(get_response):
    def middleware(request):
        request.user = User.objects.get(username=request.headers["Authorization"].split()[1])
        return get_response(request)

    return middleware


@pytest.fixture(autouse=True)
def flag(settings):
    settings.ROOT_URLCONF, settings.MIDDLEWARE, settings.DREF_POLICY = __name__, MIDDLEWARE, f"{__name__}.ShopPolicy"
    settings.DREF_OFREP_KEYS = {"billing": [KEY, OLD_KEY], "mail": f"{OTHER_KEY}\n"}
    with isolate():
        yield Flag("billing.invoices")


@pytest.fixture
def connect(settings):
    settings.ALLOWED_HOSTS = ["127.0.0.1"]
    server, providers = LiveServer("127.0.0.1"), []  # not the fixture, whose thread would outlive these tests
    server.thread.httpd.daemon_threads = False  # so that stop() waits for the requests' threads

    def connect(**headers):
        providers.append(OFREPProvider(server.url, headers_factory=lambda: headers, timeout=PATIENCE))
        providers[-1].session.trust_env = False  # no proxy of the environment
        api.set_provider_and_wait(providers[-1])
        return api.get_client()

    yield connect
    api.clear_providers()
    for provider in providers:
        provider.session.close()
    server.stop()


class TestProvider:
    def test_flags(self, connect, flag):
        client = connect(Authorization=f"Bearer {KEY}")
        for on, variant in ((True, "on"), (False, "off")):
            flag.set(on)
            details = client.get_boolean_details(flag.name, not on)
            assert (details.value, details.variant, details.error_code) == (on, variant, None)
        flag.roll_out(percent=100, variants={"blue": 1})
        assert client.get_boolean_details(flag.name, False, EvaluationContext("7")).variant == "blue"

    def test_texts_numbers_and_structures(self, connect):
        client = connect(Authorization=f"Bearer {KEY}")
        footer, _days, _fee = DRef("billing.footer", ""), DRef("billing.days", 14), DRef("billing.fee", 2.0)
        _more = DRef("billing.vat", Decimal("0.19")), DRef("billing.limits", Limits()), Counter("billing.sent")
        footer.set("Grüße")
        assert client.get_string_value("billing.footer", "") == "Grüße"
        assert client.get_integer_value("billing.days", 0) == 14
        assert client.get_float_value("billing.fee", 0.0) == 2.0
        assert client.get_string_value("billing.vat", "") == "0.19"
        assert client.get_object_value("billing.limits", {}) == {"seats": 3}
        assert client.get_integer_value("billing.sent", 7) == 0
        assert client.get_integer_details("billing.footer", 0).error_code is ErrorCode.TYPE_MISMATCH

    def test_policy_decides_for_each_service(self, connect, flag):
        footer = DRef("billing.footer", "text")
        client = connect(Authorization=f"Bearer {OTHER_KEY}")
        for name in (flag.name, footer.name, "mail.nothing"):
            assert client.get_string_details(name, "").error_code is ErrorCode.FLAG_NOT_FOUND
        assert (
            connect(Authorization="Bearer wrong").get_boolean_details(flag.name, True).error_message == "unauthorized"
        )

    def test_service_gets_the_answers_of_the_project(self, connect, flag):
        client = connect(**{"X-API-Key": OLD_KEY})
        users = [User.objects.create(username=str(number), is_staff=number == 0) for number in range(12)]
        users[1].groups.create(name="beta")
        flag.roll_out(users=[users[2]], groups=["beta"], staff=True, percent=30)
        answers = [client.get_boolean_value(flag.name, False, EvaluationContext(str(user.pk))) for user in users]
        assert answers == [flag.on(user) for user in users]
        flag.roll_out(percent=None, where={"plan": "pro"})
        for plan in ("pro", "free"):
            assert client.get_boolean_value(flag.name, False, EvaluationContext("x", {"plan": plan})) is (plan == "pro")

    def test_request_without_a_key_does_not_change_later_answers(self, connect):
        client, flag, keys = connect(), Flag("public.search"), [f"visitor-{number}" for number in range(12)]
        flag.roll_out(percent=50)
        assert client.get_boolean_details(flag.name, False).error_code is None
        answers = [client.get_boolean_value(flag.name, False, EvaluationContext(key)) for key in keys]
        assert answers == [flag.on(key) for key in keys]
        assert set(answers) == {True, False}


class TestCredentials:
    @pytest.mark.parametrize("key", ["wrong", KEY[:-1], KEY + "k", "ü" * 32])
    def test_wrong_key_is_refused(self, key, flag):
        for url in (FLAGS, f"{FLAGS}/{flag.name}"):
            assert ask(Client(), url, X_API_Key=key).status_code == 401
        assert Client().get(FLAGS, headers={"Authorization": f"Bearer {key}"}).status_code == 401

    def test_service_gets_no_cookie(self, flag):
        flag.roll_out(percent=50)
        response = ask(Client(), X_API_Key=KEY)
        assert (len(response.json()["flags"]), dict(response.cookies)) == (1, {})

    def test_default_policy_shows_a_service_nothing(self, settings):
        settings.DREF_POLICY = None
        assert ask(Client(), X_API_Key=KEY).json() == {"flags": []}

    def test_only_those_with_credentials_pass_login_required(self, settings, flag):
        settings.MIDDLEWARE = [*MIDDLEWARE, LOGIN_REQUIRED]
        public = Flag("public.search")
        assert ask(Client(), f"{FLAGS}/{flag.name}", X_API_Key=KEY).status_code == 200
        assert ask(Client(), X_API_Key=KEY).status_code == 200
        assert ask(Client(), f"{FLAGS}/{public.name}").status_code == 401
        assert ask(Client()).status_code == 401
        browser = Client()
        browser.force_login(User.objects.create(username="ann"))
        assert ask(browser).status_code == 200

    @pytest.mark.parametrize("function", ["by_token", "by_token_in_coroutine"])
    def test_function_of_the_project(self, settings, flag, function):
        settings.DREF_OFREP_AUTHENTICATION = f"{__name__}.{function}"
        settings.MIDDLEWARE = [*MIDDLEWARE, LOGIN_REQUIRED]
        ann, _ = User.objects.create(username="ann"), User.objects.create(username="bob")
        flag.roll_out(users=[ann])
        answers = {
            token: ask(Client(), f"{FLAGS}/{flag.name}", str(ann.pk), Authorization=f"Token {token}")
            .json()
            .get("value")
            for token in ("ann", "bob", "robot", "nobody")
        }
        assert answers == {"ann": True, "bob": False, "robot": True, "nobody": None}

    def test_only_callers_whom_an_event_source_identifies_are_offered_the_stream(self, settings):
        def has_stream(client, **headers):
            answer = async_to_sync(client.post)(FLAGS, {"context": {}}, "application/json", headers=headers).json()
            assert public.name in str(answer["flags"]) or "X-API-Key" in headers
            return "eventStreams" in answer

        settings.DREF_OFREP_AUTHENTICATION = f"{__name__}.by_token"
        public, browser = Flag("public.search"), AsyncClient()
        User.objects.create(username="ann")
        assert has_stream(browser)
        assert not has_stream(browser, Authorization="Token ann")
        assert not has_stream(browser, **{"X-API-Key": KEY})
        browser.force_login(User.objects.create(username="bob"))
        assert has_stream(browser)
        assert not has_stream(browser, Authorization="Token ann")

    def test_middleware_of_the_project(self, settings, flag):
        settings.MIDDLEWARE = [*MIDDLEWARE, f"{__name__}.token_middleware"]
        flag.roll_out(users=[User.objects.create(username="ann")])
        assert ask(Client(), f"{FLAGS}/{flag.name}", Authorization="Bearer ann").json()["value"] is True

    def test_keys_are_in_no_log_and_no_error_report(self, settings, caplog):
        caplog.set_level(logging.DEBUG)
        ask(Client(), X_API_Key=KEY)
        ask(Client(), X_API_Key=KEY + "x")
        settings.DREF_OFREP_KEYS = {"billing": KEY, "mail": ""}
        response = ask(Client(raise_request_exception=False), X_API_Key=KEY, Authorization=f"Bearer {KEY}")
        report = ExceptionReporter(response.wsgi_request, *response.exc_info).get_traceback_html()
        assert "entry 2" in report
        assert KEY not in report + caplog.text

    @pytest.mark.parametrize(
        "wrong", [KEY, [KEY], {"billing": ""}, {"billing": None}, {KEY: "billing"}, {"billing": KEY, "mail": KEY}]
    )
    def test_wrong_setting_is_reported(self, settings, wrong):
        settings.DREF_OFREP_KEYS = wrong
        (message,) = [each for each in checks.run_checks(tags=["dref"]) if each.id == "dref.E042"]
        assert KEY not in message.msg

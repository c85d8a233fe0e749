"""The throttle classes for Django REST framework."""

import sys

import pytest
from django.core.cache import caches
from django.core.checks import run_checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.decorators import method_decorator
from rest_framework.decorators import api_view
from rest_framework.response import Response

from dref_django import limit
from dref_django.limits import catalog, throttling
from dref_django.limits.throttling import AnonRateThrottle, ScopedRateThrottle, SimpleRateThrottle, UserRateThrottle
from tests.limits.throttled_views import codes, get, view_with

RATES = {"anon": "1/min", "user": "2/min, 3/day", "uploads": "1/5m", "free": None}


@pytest.fixture(autouse=True)
def _rates(settings, clock):
    settings.REST_FRAMEWORK = {"DEFAULT_THROTTLE_RATES": RATES}
    settings.DREF_LIMITS = {}
    throttling._limit.cache_clear()


def test_anonymous_visitors():
    view = view_with(AnonRateThrottle)
    assert codes(view, None, None, 7, 7) + codes(view, None, REMOTE_ADDR="203.0.113.7") == [200, 429, 200, 200, 200]
    assert get(view)["Retry-After"] == "61"


def test_users_with_two_rates(clock):
    view = view_with(UserRateThrottle)
    assert codes(view, 7, 7, 7, 8, None) == [200, 200, 429, 200, 200]
    clock.advance(61)
    assert codes(view, 7, 7) == [200, 429]


def test_scopes(settings):
    settings.REST_FRAMEWORK = {"DEFAULT_THROTTLE_RATES": {**RATES, "downloads": RATES["uploads"]}}
    first, second, free, none = (
        view_with(ScopedRateThrottle, throttle_scope=scope) for scope in ("uploads", "uploads", "free", None)
    )
    assert codes(first, 7) + codes(second, 7, 8) == [200, 429, 200]
    assert codes(view_with(ScopedRateThrottle, throttle_scope="downloads"), 7) == [200]
    assert codes(free, 7, 7) + codes(none, 7, 7) == [200] * 4


@pytest.mark.parametrize(("proxies", "second"), [(None, 429), (1, 200)])
def test_forwarded_addresses_need_num_proxies(settings, proxies, second):
    settings.REST_FRAMEWORK = {"DEFAULT_THROTTLE_RATES": RATES, "NUM_PROXIES": proxies}
    view = view_with(AnonRateThrottle)
    assert [codes(view, None, HTTP_X_FORWARDED_FOR=f"203.0.113.{host}")[0] for host in (1, 2)] == [200, second]


def test_trusted_proxies_apply_to_throttles_too(settings):
    settings.DREF_LIMITS = {"TRUSTED_PROXIES": ["127.0.0.1"]}
    view = view_with(AnonRateThrottle)
    assert [codes(view, None, HTTP_X_FORWARDED_FOR=f"203.0.113.{host}")[0] for host in (1, 2, 2)] == [200, 200, 429]


def test_subclasses_keep_their_meaning():
    class Burst(UserRateThrottle):
        rate = "3/min"

    class ByPlan(SimpleRateThrottle):
        rate = "1/min"

        def get_cache_key(self, request, view):
            self.num_requests = request.user.pk
            return self.cache_format % {"scope": self.scope, "ident": request.user.pk}

    assert codes(view_with(Burst, UserRateThrottle), 7, 7, 7) == [200, 200, 429]
    assert codes(view_with(ByPlan), 1, 1, 2, 2, 2) == [200, 429, 200, 200, 429]


def test_a_scope_that_a_subclass_puts_into_its_key_keeps_views_apart():
    class PerView(UserRateThrottle):
        def get_cache_key(self, request, view):
            return self.cache_format % {"scope": view.topic, "ident": request.user.pk}

    for topic in ("orders", "invoices"):
        assert codes(view_with(PerView, topic=topic), 7, 7, 7) == [200, 200, 429]


def test_operators_find_the_scopes_and_their_keys():
    found = {each.name: each for each in catalog.limits("default")}
    assert set(found) == {"drf.anon", "drf.user", "drf.uploads"}
    view = view_with(UserRateThrottle)
    codes(view, 7, 7)
    assert found["drf.user"].reset("7")
    assert codes(view, 7) == [200]


@pytest.mark.parametrize(
    ("kind", "scope"), [(AnonRateThrottle, "anon"), (UserRateThrottle, "user"), (ScopedRateThrottle, "uploads")]
)
def test_operators_reset_a_visitor_by_the_address(kind, scope):
    view = view_with(kind, throttle_scope="uploads")
    assert codes(view, None, None, None, REMOTE_ADDR="203.0.113.7")[-1] == 429
    (limit,) = [each for each in catalog.limits("default") if each.name == f"drf.{scope}"]
    assert limit.reset("203.0.113.7")
    assert codes(view, None, REMOTE_ADDR="203.0.113.7") == [200]


def test_a_scope_is_listed_on_the_backend_of_its_own_throttle(settings, request):
    class Exports(UserRateThrottle):
        scope = "exports"
        using = "other"

    request.addfinalizer(throttling._limit.cache_clear)
    settings.REST_FRAMEWORK = {"DEFAULT_THROTTLE_RATES": {**RATES, "exports": "1/min"}}
    assert [each.name for each in catalog.limits("other")] == ["drf.exports"]


def test_scopes_load_beside_the_frameworks_own_throttles_and_without_ours(settings, monkeypatch):
    classes = ["rest_framework.throttling.UserRateThrottle"]
    settings.REST_FRAMEWORK = {"DEFAULT_THROTTLE_RATES": RATES, "DEFAULT_THROTTLE_CLASSES": classes}
    assert catalog.load() == []
    monkeypatch.delitem(sys.modules, throttling.__name__)
    assert catalog.load() == []


def test_a_wrong_rate_is_found_by_the_checks(settings):
    settings.REST_FRAMEWORK = {"DEFAULT_THROTTLE_RATES": {"user": "1000/month"}}
    (message,) = [each for each in run_checks(tags=["dref"]) if each.id == "dref.W142"]
    assert '"1000/30d"' in message.msg
    with pytest.raises(ImproperlyConfigured, match="1000/30d"):
        get(view_with(UserRateThrottle))


def test_a_subclass_that_uses_the_cache_fails_aloud(monkeypatch):
    monkeypatch.setattr(UserRateThrottle, "throttle_success", lambda self: self.cache.delete(self.key))
    with pytest.raises(ImproperlyConfigured, match="use a Limit"):
        get(view_with(UserRateThrottle))
    monkeypatch.setattr(AnonRateThrottle, "cache", caches["default"])
    warned = str([each.msg for each in run_checks(tags=["dref"]) if each.id == "dref.W145"])
    assert "UserRateThrottle overrides throttle_success" in warned
    assert "AnonRateThrottle overrides cache" in warned
    assert ".ScopedRateThrottle overrides" not in warned


def test_the_decorator_counts_users_only_after_their_authentication():
    guard = limit("1/m", by="user")
    assert codes(limit("1/m")(view_with()), 7, 8) == [200, 429]
    assert codes(api_view()(guard(lambda request: Response())), 7, 8, 7) == [200, 200, 429]
    for early in (view_with(), view_with().cls):
        with pytest.raises(ImproperlyConfigured, match="below @api_view"):
            guard(early)
    assert codes(method_decorator(guard, "get")(view_with().cls).as_view(), 7, 8, 7) == [200, 200, 429]
    with pytest.raises(ImproperlyConfigured, match="below @api_view"):
        get(method_decorator(guard, "dispatch")(view_with().cls).as_view())

"""Subclasses that limit with Django REST framework's throttles limit alike when only the import is changed.

Each shape is a function that takes the module of the base classes, and returns a throttle for 3 requests per minute.
"""

import math

import pytest
from django.core.cache import cache
from django.core.exceptions import ImproperlyConfigured
from rest_framework import throttling as theirs
from rest_framework.exceptions import Throttled

from dref_django.limits import throttling as ours
from tests.limits.throttled_views import codes, get, view_with

RATES = {"anon": "100/min", "user": "100/min", "wide": "100/min", "tight": "3/min"}
LIMITED = [200] * 3 + [429] * 2
SHAPES = []

both = pytest.mark.parametrize("base", [theirs, ours], ids=["theirs", "ours"])


@pytest.fixture(autouse=True)
def _rates(settings, clock, monkeypatch):
    settings.REST_FRAMEWORK = {"DEFAULT_THROTTLE_RATES": RATES}
    settings.DREF_LIMITS = {}
    monkeypatch.setattr(theirs.SimpleRateThrottle, "THROTTLE_RATES", RATES)  # read from the settings at import
    ours._limit.cache_clear()
    cache.clear()


def shape(function):
    SHAPES.append(function)
    return function


def choose(throttle, scope):
    throttle.scope = scope
    throttle.rate = throttle.get_rate()
    throttle.num_requests, throttle.duration = throttle.parse_rate(throttle.rate)


@shape
def skips_the_views_scope(base):
    class Own(base.ScopedRateThrottle):
        def allow_request(self, request, view):
            choose(self, "tight")
            return super(base.ScopedRateThrottle, self).allow_request(request, view)

    return Own


@shape
def skips_the_views_scope_and_the_empty_constructor(base):
    class Own(base.ScopedRateThrottle):
        scope = "tight"

        def __init__(self):
            super(base.ScopedRateThrottle, self).__init__()

        def allow_request(self, request, view):
            return super(base.ScopedRateThrottle, self).allow_request(request, view)

    return Own


@shape
def calls_the_simple_throttle_by_name(base):
    class Own(base.ScopedRateThrottle):
        def allow_request(self, request, view):
            choose(self, "tight")
            return base.SimpleRateThrottle.allow_request(self, request, view)

    return Own


@shape
def skips_the_user_throttle(base):
    class Own(base.UserRateThrottle):
        def allow_request(self, request, view):
            choose(self, "tight")
            return super(base.UserRateThrottle, self).allow_request(request, view)

    return Own


@shape
def combines_two_throttles(base):
    class Own(base.ScopedRateThrottle, base.UserRateThrottle):
        def get_rate(self):
            return "3/min"

    return Own


class ScopedOfAPackage(theirs.ScopedRateThrottle):
    def allow_request(self, request, view):
        view.throttle_scope = "tight"
        return super().allow_request(request, view)


@shape
def follows_a_packages_scoped_throttle(base):
    return type("Own", (ScopedOfAPackage, base.ScopedRateThrottle), {})


@shape
def precedes_a_packages_scoped_throttle(base):
    if base is theirs:
        return ScopedOfAPackage
    return type("Own", (base.ScopedRateThrottle, ScopedOfAPackage), {})


@shape
def follows_a_packages_simple_throttle(base):
    class OfAPackage(theirs.SimpleRateThrottle):
        def allow_request(self, request, view):
            choose(self, "tight")
            return super().allow_request(request, view)

    return type("Own", (OfAPackage, base.UserRateThrottle), {})


@shape
def parses_its_own_rate(base):
    class Own(base.UserRateThrottle):
        def parse_rate(self, rate):
            return 3, 600

    return Own


@shape
def scales_its_rate(base):
    class Own(base.UserRateThrottle):
        def allow_request(self, request, view):
            self.num_requests /= 40
            self.duration *= 8 / 7
            return super().allow_request(request, view)

    return Own


@shape
def reads_its_history(base):
    class Own(base.UserRateThrottle):
        rate = "3/min"

        def throttle_failure(self):
            assert len(self.history) == 3
            left = self.duration - (self.now - self.history[-1])
            assert 0 < left < 65
            raise Throttled(left)

    return Own


@shape
def has_its_own_timer(base):
    class Own(base.UserRateThrottle):
        rate = "3/min"

        def timer(self):
            return 0

        def wait(self):
            left = self.history[-1] + self.duration - self.timer()
            assert 0 < left < 65
            return left

    return Own


class CountsInTheCache:
    rate = "3/min"

    def allow_request(self, request, view):
        self.key = self.get_cache_key(request, view)
        self.now = self.timer()
        self.history = cache.get(self.key, [])
        if len(self.history) >= self.num_requests:
            return self.throttle_failure()
        return self.throttle_success()


@shape
def counts_in_the_default_cache(base):
    return type("Own", (CountsInTheCache, base.UserRateThrottle), {})


@shape
def counts_in_a_cache_that_it_names(base):
    return type("Own", (CountsInTheCache, base.UserRateThrottle), {"cache": cache})


@both
@pytest.mark.parametrize("make", SHAPES)
def test_subclass_limits_each_user(base, make):
    view = view_with(make(base), throttle_scope="wide")
    assert codes(view, *[7] * 5, 8) == [*LIMITED, 200]
    assert int(get(view, 7)["Retry-After"]) > 0


@both
def test_subclass_that_chooses_its_scope_limits_a_view_without_one(base):
    assert codes(view_with(skips_the_views_scope(base)), *[None] * 5) == LIMITED


@both
def test_subclass_can_lift_the_limit(base):
    class Own(base.UserRateThrottle):
        rate = "1/min"

        def allow_request(self, request, view):
            self.num_requests = math.inf
            return super().allow_request(request, view)

    assert codes(view_with(Own), 7, 7) == [200, 200]


@both
def test_scope_has_one_count_whichever_scope_a_subclass_checks_before_it(base):
    class Own(base.UserRateThrottle):
        def allow_request(self, request, view):
            for scope in view.scopes:
                choose(self, scope)
                if not super().allow_request(request, view):
                    return False
            return True

    alone = view_with(Own, scopes=["tight"])
    second = view_with(Own, scopes=["wide", "tight"])
    assert codes(alone, 7, 7) + codes(second, 7, 7, 7) == LIMITED


def test_subclass_that_chooses_no_rate_gets_the_views():
    class Own(ours.ScopedRateThrottle):
        def __init__(self):
            super(ours.ScopedRateThrottle, self).__init__()

        def allow_request(self, request, view):
            return super(ours.ScopedRateThrottle, self).allow_request(request, view)

    assert codes(view_with(Own, throttle_scope="tight"), *[7] * 5) == LIMITED


def test_subclass_that_looks_for_our_counts_in_the_cache_is_told_what_to_do():
    class Own(ours.UserRateThrottle):
        def allow_request(self, request, view):
            return len(self.cache.get(self.get_cache_key(request, view), [])) < 3

    with pytest.raises(ImproperlyConfigured, match="use a Limit"):
        get(view_with(Own), 7)

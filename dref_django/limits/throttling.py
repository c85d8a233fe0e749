"""Throttle classes for Django REST framework, in place of those of the same names in `rest_framework.throttling`.

    REST_FRAMEWORK = {
        "DEFAULT_THROTTLE_CLASSES": ["dref_django.limits.throttling.UserRateThrottle"],
        "DEFAULT_THROTTLE_RATES": {"user": "20/min, 1000/day"},
    }

They derive from the originals, so `scope`, `rate`, `get_rate`, `get_cache_key` and `NUM_PROXIES` keep their meaning.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, Final

from django.core.cache.backends.base import BaseCache
from django.core.exceptions import ImproperlyConfigured
from django.utils.functional import cached_property, classproperty
from rest_framework import throttling
from rest_framework.settings import api_settings

from dref_django.backends import settings as conf
from dref_django.backends.named import LONGEST_NAME

from .addresses import address_behind
from .limit import Limit, Verdict
from .rates import Rate, windows_of
from .settings import Proxies, WhenUnavailable, configured

__all__ = ["AnonRateThrottle", "ScopedRateThrottle", "SimpleRateThrottle", "UserRateThrottle"]

_USE_A_LIMIT: Final = (
    "The throttles of dref_django count each request before throttle_success(), and not in a cache. To count only "
    "failures or to reset a count, use a Limit with take() and reset(). To choose a backend, set `using`."
)


class _KeyFormat(str):
    """Leaves out the throttle's own scope, which is in the limit's name: an operator looks up the bare address or user.

    Another scope stays, such as one for each view.
    """

    scope: str | None

    def __mod__(self, values: Any) -> str:
        return str(values["ident"]) if values.get("scope", self.scope) == self.scope else super().__mod__(values)


class _NoCache:
    """Stands in for Django's cache, in which the originals keep their counts."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_") or not hasattr(BaseCache, name):
            raise AttributeError(name)
        raise ImproperlyConfigured(f"cache.{name}() of a throttle cannot reach its counts. {_USE_A_LIMIT}")


class SimpleRateThrottle(throttling.SimpleRateThrottle):
    """Counts under the key that `get_cache_key` returns. `unavailable` and `using` are those of `Limit`."""

    unavailable: WhenUnavailable | None = None
    using: str = conf.DEFAULT_ALIAS
    cache = _NoCache()
    verdict: Verdict | None = None
    _longer: Sequence[Rate] = ()

    @classproperty
    def THROTTLE_RATES(cls) -> Any:  # noqa: N802, N805
        """Read at each request, so that `override_settings` works."""
        return api_settings.DEFAULT_THROTTLE_RATES

    @cached_property
    def cache_format(self) -> str:
        key_format = _KeyFormat("%(scope)s:%(ident)s")
        key_format.scope = self.scope
        return key_format

    def allow_request(self, request: Any, view: Any) -> bool:
        if self.rate is None:
            return True
        self.key = self.get_cache_key(request, view)
        if self.key is None:
            return True
        rates = ((self.num_requests, self.duration), *self._longer)  # subclasses may have set these two
        self.verdict = _limit(self._limit_name(), rates, self.unavailable, self.using).take(self.key)
        return bool(self.throttle_success() if self.verdict else self.throttle_failure())

    def throttle_success(self) -> bool:
        return True

    def wait(self) -> float | None:
        return None if self.verdict is None else self.verdict.retry_after

    def parse_rate(self, rate: Rate | None) -> tuple[int | None, float | None]:
        """Returns the count and the seconds of the shortest period, and keeps the others."""
        if rate is None:
            return None, None
        try:
            shortest, *self._longer = [(count, period / 1e6) for period, count in windows_of([rate])]
        except ValueError as error:
            raise ImproperlyConfigured(f"The rate of {type(self).__name__}: {error}.") from error
        return shortest

    def get_ident(self, request: Any) -> str:
        """Unlike the original, it trusts no forwarded address unless TRUSTED_PROXIES or NUM_PROXIES is set."""
        return address_behind(request.META, configured().proxies or Proxies(nearest=api_settings.NUM_PROXIES or 0))

    def _limit_name(self) -> str:
        """Classes that set `rate` and inherit their scope must not count each other's requests."""
        nearest = next(each for each in type(self).__mro__ if vars(each).keys() & {"scope", "rate"})
        if "scope" in vars(self) or vars(nearest).get("scope"):
            return f"drf.{self.scope}"
        return "drf." + f"{type(self).__module__}.{type(self).__qualname__}"[4 - LONGEST_NAME :]


class AnonRateThrottle(throttling.AnonRateThrottle, SimpleRateThrottle):
    """Limits anonymous visitors by their address, at the rate of the scope "anon"."""


class UserRateThrottle(throttling.UserRateThrottle, SimpleRateThrottle):
    """Limits each user, and anonymous visitors by their address, at the rate of the scope "user"."""


class ScopedRateThrottle(throttling.ScopedRateThrottle, SimpleRateThrottle):
    """Like `UserRateThrottle`, at the rate of the view's `throttle_scope`."""


@lru_cache(maxsize=1024)  # also keeps the limits declared
def _limit(name: str, rates: tuple[Rate, ...], unavailable: WhenUnavailable | None, using: str) -> Limit:
    return Limit(name, *rates, unavailable=unavailable, using=using)


def declare_scopes() -> list[str]:
    """Declares the limit of each scope, before its first request. Returns what is wrong with their rates."""
    kinds = [each for each in api_settings.DEFAULT_THROTTLE_CLASSES if issubclass(each, SimpleRateThrottle)]
    kinds += _derived(SimpleRateThrottle)
    scoped = next(each for each in kinds if issubclass(each, ScopedRateThrottle))
    problems = []
    for scope, rate in api_settings.DEFAULT_THROTTLE_RATES.items():
        kind = next((each for each in kinds if each.scope == scope), scoped)
        try:
            if rate is not None:
                _limit(f"drf.{scope}", (rate,), kind.unavailable, kind.using)
        except (TypeError, ValueError) as error:
            problems.append(f"DEFAULT_THROTTLE_RATES[{scope!r}]: {error}.")
    return problems


def relying_on_the_cache() -> list[str]:
    """Describes the subclasses that may expect to keep the counts themselves."""
    return [
        f"{kind.__module__}.{kind.__qualname__} overrides {name}. {_USE_A_LIMIT}"
        for kind in dict.fromkeys(_derived(SimpleRateThrottle))
        for name in ("cache", "throttle_success")
        if getattr(kind, name) is not getattr(SimpleRateThrottle, name)
    ]


def _derived(base: type[object]) -> list[type[object]]:
    """All subclasses, each before its bases."""
    return [each for direct in base.__subclasses__() for each in (*_derived(direct), direct)]

"""Exempts the views that programs call from a project's site-wide settings, which are meant for its pages."""

from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any, Final, cast

from asgiref.sync import iscoroutinefunction
from django.conf import settings
from django.http import HttpResponseBase
from django.utils.module_loading import import_string

LOGIN_MIDDLEWARE: Final = "django.contrib.auth.middleware.LoginRequiredMiddleware"


class _EveryAlias(frozenset[str]):
    """A set that contains every database alias, even one added later. `non_atomic_requests` takes only one alias."""

    def __contains__(self, alias: object) -> bool:
        return True

    def __or__(self, others: object) -> _EveryAlias:  # the project applies `non_atomic_requests` as well
        return self


def endpoint[V: Callable[..., Any]](view: V) -> V:
    """Runs a view outside `ATOMIC_REQUESTS` on every database, and makes `no-store` its default `Cache-Control`.

    Django refuses an async view in a transaction, and a probe must answer while a database is down.
    """

    def sync_view(*args: Any, **kwargs: Any) -> HttpResponseBase:
        return _uncached(view(*args, **kwargs))

    async def async_view(*args: Any, **kwargs: Any) -> HttpResponseBase:
        return _uncached(await view(*args, **kwargs))

    wrapper: Any = wraps(view)(async_view if iscoroutinefunction(view) else sync_view)
    wrapper._non_atomic_requests = _EveryAlias()
    return cast(V, wrapper)


def _uncached(response: HttpResponseBase) -> HttpResponseBase:
    response.setdefault("Cache-Control", "no-store")
    return response


def has_login_middleware() -> bool:
    """Whether `LoginRequiredMiddleware` or a subclass is installed. Goes by names: a project may lack the auth app."""
    for path in settings.MIDDLEWARE:
        with suppress(ImportError):
            bases = getattr(import_string(path), "__mro__", ())
            if any(f"{base.__module__}.{base.__name__}" == LOGIN_MIDDLEWARE for base in bases):
                return True
    return False

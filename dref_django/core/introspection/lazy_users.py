"""Inspects the lazy `request.user` without loading it, which is impossible on an event loop."""

from typing import Any

from django.utils.functional import LazyObject, empty


def is_unloaded(who: Any) -> bool:
    """Whether `who` is a lazy object that has not been evaluated yet."""
    return issubclass(type(who), LazyObject) and who._wrapped is empty


def is_from_session(lazy_user: Any) -> bool:
    """Whether Django's `AuthenticationMiddleware` has made this lazy user."""
    loader = getattr(lazy_user, "__dict__", {}).get("_setupfunc")
    return getattr(loader, "__module__", "") == "django.contrib.auth.middleware"


def loaded_if_possible(user: Any, request: object) -> Any:
    """Returns `user`, or what `await request.auser()` has loaded if `user` is the session's and is not loaded yet."""
    if is_unloaded(user) and is_from_session(user):
        return getattr(request, "_acached_user", user)
    return user

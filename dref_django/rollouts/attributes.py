"""Calls the project's `DREF_VISITOR_ATTRIBUTES` function, with or without a request."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack
from typing import Any, Final, NoReturn, Self

from asgiref.sync import async_to_sync, iscoroutinefunction
from django.conf import settings
from django.db import connections, transaction

from dref_django.backends.settings import imported

from .facts import MissingFact

SETTING: Final = "DREF_VISITOR_ATTRIBUTES"


class _Unknown:
    """A placeholder for request data when there is no request. Comparing or converting it raises `MissingFact`.

    Its attributes and items are unknown too.
    """

    def __getattr__(self, name: str) -> Self:
        if name.startswith("__"):
            raise AttributeError(name)
        return self

    def _unknown(self, *args: Any, **kwargs: Any) -> Self:
        return self

    def _refuse(self, *args: Any) -> NoReturn:
        raise MissingFact(f"{SETTING} needs a request or a user, but none was given; pass the attributes in a mapping")

    __call__ = __getitem__ = _unknown
    __bool__ = __contains__ = __iter__ = __len__ = __int__ = __str__ = __hash__ = _refuse
    __eq__ = __ne__ = __lt__ = __le__ = __gt__ = __ge__ = _refuse


UNKNOWN: Final = _Unknown()


class UserOnly:
    """A stand-in request that has only a user, as in a task, for the function in `DREF_VISITOR_ATTRIBUTES`.

    Attributes that the function derives from `user` are the same as in a real request.
    With an empty `HttpRequest`, a missing header would read as false. Here it is `UNKNOWN`, and testing it raises.
    """

    def __init__(self, user: Any) -> None:
        self.user = user

    async def auser(self) -> Any:
        return self.user

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return UNKNOWN


def is_configured() -> bool:
    return getattr(settings, SETTING, None) is not None


def attributes_of(request: Any) -> dict[str, Any]:
    """Returns the visitor's attributes from the `DREF_VISITOR_ATTRIBUTES` function. Don't call it on an event loop."""
    function = imported(SETTING, getattr(settings, SETTING))
    with ExitStack() as stack:
        for connection in connections.all(initialized_only=True):
            if connection.in_atomic_block and connection.vendor == "postgresql":
                stack.enter_context(connection.execute_wrapper(_in_savepoint))
        found: Mapping[str, Any] = (async_to_sync(function) if iscoroutinefunction(function) else function)(request)
    return {name: list(value) if isinstance(value, Iterator) else value for name, value in found.items()}


def _in_savepoint(execute: Callable[..., Any], sql: Any, params: Any, many: bool, context: dict[str, Any]) -> Any:
    """Runs a query in a savepoint, since on PostgreSQL a failed query would break the request's transaction."""
    if str(sql).startswith(("SAVEPOINT", "RELEASE", "ROLLBACK")):
        return execute(sql, params, many, context)
    with transaction.atomic(context["connection"].alias):
        return execute(sql, params, many, context)

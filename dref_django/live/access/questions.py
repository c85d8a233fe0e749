"""Calls a policy's method, and finds out whether its answer could depend on the project's middleware.

A middleware may set a current tenant, without which a manager returns the rows of all tenants. But a pass through the
middleware costs a thread and a database connection. So a socket first tries the policy outside it, without queries.
"""

from __future__ import annotations

import copy
import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, Final, TypeAlias

from asgiref.sync import async_to_sync, sync_to_async
from django.db import connections

from .sync_calls import in_thread, on_request_thread


class _QueryStopped(BaseException):
    """Stops a policy at its first query. Not an `Exception`, so that the policy does not handle it as a failure."""


@dataclass
class _Attempt:
    has_queried: bool = False
    has_ended: bool = False
    """Whether the attempt is over. A task that the policy has started still has the attempt in its context."""


_attempt: Final[ContextVar[_Attempt | None]] = ContextVar("dref_django.attempt", default=None)
_querying_rules: Final[set[object]] = set()
"""The policy rules for writes that are known to query. They get no further attempt without queries, because a rule
may charge a rate limit before its query, and would then charge it twice."""


@dataclass(frozen=True)
class Question:
    """A batch of calls of a policy's `method(user, *arguments)`. Each answer is a result or the exception raised."""

    method: Callable[..., Any]
    user: Any
    calls: Sequence[tuple[str, ...]]
    is_permission: bool = False
    """Whether any answer other than True denies something."""
    policy: object = None
    is_overridden: bool = True
    """Whether the project's policy overrides the method."""
    has_tokens: bool = False
    """Whether every name has a watch token, and so comes from a view that has passed the middleware."""
    write_rule: object = None
    """Identifies the policy's rule, if the question is about a write."""

    @property
    def is_async(self) -> bool:
        return inspect.iscoroutinefunction(self.method)

    @property
    def needs_middleware(self) -> bool | None:
        """Whether the policy declares that it must run inside `MIDDLEWARE`, or None if it does not say."""
        declared = getattr(self.policy, "needs_middleware", None)
        return None if declared is None else bool(declared)

    async def ask(self) -> list[Any]:
        if self.is_async:
            return await self._await_each()
        return await in_thread(self._call_each)

    async def ask_about_copy_of_user(self) -> list[Any]:
        """Calls the policy with a copy of the user, so that what it caches on the user does not affect later questions.

        A cached permission may have been revoked since, and a cached result may have been found without a tenant.
        """
        return await replace(self, user=copy_of(self.user)).ask()

    def ask_in_view(self, arguments: tuple[str, ...]) -> Any:
        """Calls the policy's method with `arguments` from sync code. Returns its result or its exception."""
        one = replace(self, calls=[arguments])
        if not self.is_async:
            return one._call_each()[0]
        with on_request_thread():
            return async_to_sync(one._await_each)()[0]

    async def try_without_queries(self) -> list[Any] | None:
        """Calls the policy and returns its answers, or None if the policy starts a query, which may depend on a tenant.

        The query is blocked, because the policy could cache its result. For a write action for which this policy has
        queried before, returns None without calling it. Queries inside `queries_allowed` run, and do not count.
        """
        if self.write_rule in _querying_rules:
            return None
        attempt = _Attempt()
        before = _attempt.set(attempt)
        try:
            if self.is_async:
                await sync_to_async(_add_wrapper)()  # in the thread that runs this task's queries
            answers = await self.ask()
        finally:
            attempt.has_ended = True
            _attempt.reset(before)
        if not attempt.has_queried:
            return answers
        if self.write_rule is not None:
            _querying_rules.add(self.write_rule)
        return None

    def is_denial(self, answer: object) -> bool:
        return isinstance(answer, Exception) or (self.is_permission and answer is not True)

    def _call_each(self) -> list[Any]:
        if _attempt.get() is not None:
            _add_wrapper()
        answers = []
        with _until_stopped():
            for arguments in self.calls:
                try:
                    answers.append(self.method(self.user, *arguments))
                except Exception as error:
                    answers.append(error)
        return answers

    async def _await_each(self) -> list[Any]:
        answers = []
        with _until_stopped():
            for arguments in self.calls:
                try:
                    answers.append(await self.method(self.user, *arguments))
                except Exception as error:
                    answers.append(error)
        return answers


Asker: TypeAlias = Callable[[Question], Awaitable[list[Any]]]
asker: Final[ContextVar[Asker]] = ContextVar("dref_django.asker", default=Question.ask)
"""The function with which this task asks the policy: directly in a view, and `Login.ask` on a connection."""


def copy_of(user: Any) -> Any:
    """Returns a shallow copy of the user, or the user itself if copying fails, as for simplejwt's `TokenUser`."""
    try:
        return copy.copy(user)
    except Exception:
        return user


@contextmanager
def queries_allowed() -> Iterator[None]:
    before = _attempt.set(None)
    try:
        yield
    finally:
        _attempt.reset(before)


@contextmanager
def _until_stopped() -> Iterator[None]:
    try:
        yield
    except* _QueryStopped:  # a TaskGroup raises it in a group
        pass


def _add_wrapper() -> None:
    for connection in connections.all():
        if _stop_in_attempt not in connection.execute_wrappers:
            connection.execute_wrappers.insert(0, _stop_in_attempt)  # `execute_wrapper()` pops the last one


def _stop_in_attempt(execute: Callable[..., Any], *args: Any) -> Any:
    attempt = _attempt.get()
    if attempt is None or attempt.has_ended:
        return execute(*args)
    attempt.has_queried = True
    raise _QueryStopped

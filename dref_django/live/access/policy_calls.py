"""Calls a policy's method for a batch of names, from sync or async code."""

import copy
import inspect
from collections.abc import Awaitable, Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import Any, Final

from asgiref.sync import async_to_sync

from .sync_calls import in_request, in_thread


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

    @property
    def is_async(self) -> bool:
        return inspect.iscoroutinefunction(self.method)

    @property
    def needs_middleware(self) -> bool:
        """Whether the method must run inside `MIDDLEWARE`."""
        declared = getattr(self.policy, "needs_middleware", None)
        # A system check makes the project choose, but servers run no checks.
        return self.is_overridden if declared is None else bool(declared)

    async def ask(self) -> list[Any]:
        if self.is_async:
            return await self._await_each()
        return await in_thread(self._call_each)

    async def ask_about_copy_of_user(self) -> list[Any]:
        """Calls the policy with a copy of the user, so that what it caches on the user does not affect later questions.

        A cached permission may have been revoked since.
        """
        return await replace(self, user=copy_of(self.user)).ask()

    def ask_in_view(self, arguments: tuple[str, ...]) -> Any:
        """Calls the policy's method with `arguments` from sync code. Returns its result or its exception."""
        one = replace(self, calls=[arguments])
        if not self.is_async:
            return one._call_each()[0]
        with in_request.set(True):
            return async_to_sync(one._await_each)()[0]

    def is_denial(self, answer: object) -> bool:
        return isinstance(answer, Exception) or (self.is_permission and answer is not True)

    def _call_each(self) -> list[Any]:
        answers = []
        for arguments in self.calls:
            try:
                answers.append(self.method(self.user, *arguments))
            except Exception as error:
                answers.append(error)
        return answers

    async def _await_each(self) -> list[Any]:
        answers = []
        for arguments in self.calls:
            try:
                answers.append(await self.method(self.user, *arguments))
            except Exception as error:
                answers.append(error)
        return answers


type Asker = Callable[[Question], Awaitable[list[Any]]]
asker: Final[ContextVar[Asker]] = ContextVar("dref_django.asker", default=Question.ask)
"""The function with which this task asks the policy: directly in a view, and `Login.ask` on a connection."""


def copy_of(user: Any) -> Any:
    """Returns a shallow copy of the user, or the user itself if copying fails, as for simplejwt's `TokenUser`."""
    try:
        return copy.copy(user)
    except Exception:
        return user

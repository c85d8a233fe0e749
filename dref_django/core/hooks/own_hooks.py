"""Runs commit hooks so that ours neither swallow a task's time limit nor make Django drop the project's hooks.

Django logs and swallows every exception of a robust hook, and drops all later hooks if another one raises.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, TypeAlias

from dref_django.core.time_limits import is_interruption, is_time_limit

logger = logging.getLogger("django.db.backends.base")  # where Django logs the errors of robust hooks

Hook: TypeAlias = tuple[set[str], Callable[[], object], bool]
"""An entry of `connection.run_on_commit`: savepoint ids, the callback, and `robust`."""


class _OwnHook:
    """A callback that only logs its errors, like a robust hook, but raises a time limit."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback

    def __call__(self) -> None:
        try:
            self._callback()
        except Exception as error:
            if is_time_limit(error):
                raise
            name = getattr(self._callback, "__qualname__", self._callback)
            logger.exception("dref: the database has committed, but the hook %s has failed: %s", name, error)


def own_hook(callback: Callable[[], object]) -> Hook:
    """Returns a hook for `run_past_time_limit`. It must be safe to call `callback` again after an interruption."""
    return set(), _OwnHook(callback), False


def run_past_time_limit(connection: Any, run_hooks: Callable[[], None], report: Callable[[list[Hook]], None]) -> None:
    """Runs the commit hooks. If a time limit interrupts an `own_hook`, it runs that one and the rest, and then raises.

    `run_hooks` is Django's method, which takes each hook out of the list before it calls it. `report` gets the hooks
    that any other interruption drops.
    """
    waiting = connection.run_on_commit
    hooks = waiting.copy()
    try:
        run_hooks()
    except BaseException as error:
        last = len(hooks) - len(waiting) - 1
        if is_time_limit(error) and (last < 0 or isinstance(hooks[last][1], _OwnHook)):
            connection.run_on_commit = hooks[max(last, 0) :]
            run_hooks()
        elif is_interruption(error) and connection.run_on_commit is not waiting:
            report(waiting)
        raise

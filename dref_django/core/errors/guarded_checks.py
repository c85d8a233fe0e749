"""Keeps an exception in the project's code from stopping a system check, and with it `migrate`."""

from collections.abc import Callable, Iterable
from typing import Any

from django.core import checks

from .caught_errors import noting_breaks, raise_if_fatal


def run_check(check: Callable[..., Iterable[checks.CheckMessage]], *args: Any) -> list[checks.CheckMessage]:
    """Runs a system check and returns its messages. If it raises, adds an Info message instead of failing.

    Checks call URL converters, managers and policies, which may need a request or tables that don't exist yet.
    Only an error that has broken the caller's transaction is raised.
    """
    messages: list[checks.CheckMessage] = []
    try:
        with noting_breaks():
            for message in check(*args):
                messages.append(message)  # noqa: PERF402 -- the next one may raise
    except Exception as error:
        raise_if_fatal(error)
        name = check.__name__.strip("_")
        note = checks.Info(
            f"The check {name}() was skipped, because it raised {type(error).__name__}: {error}",
            hint="Code that it calls may need a request, or tables that `migrate` has yet to create.",
            id="dref.I004",  # docs: a check was skipped, because code that it calls has raised an exception
        )
        messages.append(note)
    return messages

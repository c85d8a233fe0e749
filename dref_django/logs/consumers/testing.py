"""Runs consumers in a project's tests: `consume(bill)` handles the pending events, in the caller's thread."""

import inspect
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

from asgiref.sync import async_to_sync, sync_to_async

from dref_django.logs.events import Event
from dref_django.logs.log import Log

from .declared import Consumer, consumers, consumers_of
from .runner import ConsumerRunner, StepOutcome


def consume(what: Log[Any] | Callable[..., Any], *, raise_errors: bool = True) -> int:
    """Runs consumers in a test until they have handled all pending events. Returns the number of events handled.

    Pass a log to run all of its consumers, or a handler function to run only that one. A new consumer begins with the
    oldest event, regardless of its `start` option.

    If a handler raises an exception, the failure is recorded as in production and the exception is re-raised. The next
    call retries that event if it has `tries` left. Missing events (a gap) raise AssertionError. With
    `raise_errors=False`, neither is raised, and a failed event is retried only after its `backoff` has passed.
    """
    if isinstance(what, Log):
        found = list(consumers_of(what).values())
    else:
        found = [each for each in consumers() if each.handler is inspect.unwrap(what, stop=_is_handler)]
    if not found:
        raise LookupError(f"no consumer is declared for {what!r}. Is its module imported?")
    found = [replace(each, start="oldest", backoff=0 if raise_errors else each.backoff) for each in found]
    return sum(_consume(each, raise_errors) for each in found)


async def aconsume(what: Log[Any] | Callable[..., Any], *, raise_errors: bool = True) -> int:
    """The async version of `consume`. Async handlers run on the test's event loop."""
    return await sync_to_async(consume)(what, raise_errors=raise_errors)


def _is_handler(function: Callable[..., Any]) -> bool:
    return any(each.handler is function for each in consumers())


def _consume(consumer: Consumer, raise_errors: bool) -> int:
    def call(event: Event[Any]) -> object:
        result = consumer.handler(event)
        return async_to_sync(_awaited)(result) if inspect.isawaitable(result) and not consumer.atomic else result

    runner, token, handled = ConsumerRunner(consumer, call), secrets.randbits(62) + 1, 0
    while True:
        step = runner.step(token)
        if step.error is not None and (raise_errors or not isinstance(step.error, Exception)):
            runner.leave()  # else the next call would count the following event as failed
            raise step.error
        if step.outcome is StepOutcome.STOPPED and raise_errors:
            raise AssertionError(runner.why_stopped)
        if step.outcome not in (StepOutcome.HANDLED, StepOutcome.MOVED, StepOutcome.FAILED):
            return handled
        handled += step.outcome is StepOutcome.HANDLED


async def _awaited(job: Awaitable[Any]) -> None:
    await job

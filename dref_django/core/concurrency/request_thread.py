"""Lets blocking code that was called on an event loop, such as a tag in an async view, query the database."""

import asyncio
from collections.abc import Callable
from contextvars import copy_context
from typing import Final

from asgiref.sync import _restore_context, sync_to_async

from .futures import Future
from .threads import start_native_thread

TIMEOUT: Final = 5.0
"""Seconds for which the event loop may be blocked."""


def wait_for_thread[T](function: Callable[[], T]) -> T:
    """Runs `function` on the thread of `sync_to_async`, blocking the event loop meanwhile. Raises TimeoutError.

    That thread has the request's database connection, and so its transaction. `sync_to_async` needs a loop to report
    to, and the caller's is blocked, so a second one runs for the time of the call.
    """
    result: Future[T] = Future()
    context = copy_context()

    def run() -> None:
        try:
            _restore_context(context)  # asgiref hides the request's thread from a context that is merely copied
            result.set_result(asyncio.run(sync_to_async(function)()))
        except Exception as error:
            result.set_exception(error)

    start_native_thread(run, "dref-visitor")
    return result.result(TIMEOUT)

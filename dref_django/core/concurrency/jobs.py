"""Runs a project's function in the background, and describes how it failed or where it hangs."""

import sys
import threading
import traceback
from collections.abc import Awaitable, Callable, Iterator
from types import CoroutineType, FrameType
from typing import Any, Final

from asgiref.sync import ThreadSensitiveContext, sync_to_async
from django.db import connections

_awaited: Final[dict[int, Awaitable[Any]]] = {}
"""The async job of each thread. While it waits, its frames are not on the thread's stack."""


async def await_job(job: Awaitable[Any], clean_up: Callable[[], None] = connections.close_all) -> Any:
    """Awaits `job`. Its `sync_to_async` calls, then `clean_up`, run on one thread that no other job uses meanwhile."""
    async with ThreadSensitiveContext():
        _awaited[threading.get_ident()] = job
        try:
            return await job
        finally:
            _awaited.pop(threading.get_ident(), None)
            await sync_to_async(clean_up)()


def text_of(error: BaseException) -> str:
    """Returns "ClassName: message" for an error, as a string that every codec can store."""
    try:
        text = str(error)
    except Exception:
        text = "(its text cannot be read)"
    return f"{type(error).__name__}: {text}".encode(errors="backslashreplace").decode()  # no codec takes surrogates


def place_of(thread: int) -> str:
    """Returns a thread's stack as a string to append to a log message, or "" if it is unknown.

    If the thread runs a coroutine through `await_job`, and that is suspended, the stack is the coroutine's.
    """
    frame = sys._current_frames().get(thread)  # none under gevent
    lines = traceback.StackSummary.extract(_waiting_frames(_awaited.get(thread))).format()
    if not lines and frame is not None:
        lines = traceback.format_stack(frame)
    return ". Current stack:\n" + "".join(lines) if lines else ""


def _waiting_frames(coroutine: object) -> Iterator[tuple[FrameType, int]]:
    """Yields the frame and line of a suspended coroutine, and of each that it awaits. Nothing if it is running."""
    while isinstance(coroutine, CoroutineType) and not coroutine.cr_running and (frame := coroutine.cr_frame):
        yield frame, frame.f_lineno
        coroutine = coroutine.cr_await

"""The two drivers of an operation that is written as a generator: `run` blocks the thread, `arun` awaits.

The generator yields what it needs (a request to the server, a wait) and gets the result back. So each operation is
written once for sync and async callers.
"""

from collections.abc import Awaitable, Callable, Generator
from contextlib import suppress
from typing import Any


def run[W, R](steps: Generator[W, Any, R], get: Callable[[W], Any]) -> R:
    """Runs a generator and returns its result. Calls `get` on each yielded item and sends back its result or error."""
    try:
        wanted = next(steps)
        while True:
            try:
                found = get(wanted)
            except BaseException as error:
                wanted = steps.throw(error)
            else:
                wanted = steps.send(found)
    except StopIteration as stop:
        result: R = stop.value
        return result
    except BaseException:
        close_interrupted(steps)
        raise


async def arun[W, R](steps: Generator[W, Any, R], get: Callable[[W], Awaitable[Any]]) -> R:
    """Runs a generator and returns its result. Awaits `get` on each yielded item and sends back its result or error."""
    try:
        wanted = next(steps)
        while True:
            try:
                found = await get(wanted)
            except BaseException as error:
                wanted = steps.throw(error)
            else:
                wanted = steps.send(found)
    except StopIteration as stop:
        result: R = stop.value
        return result
    except BaseException:
        close_interrupted(steps)
        raise


def close_interrupted(steps: Generator[Any, Any, Any]) -> None:
    """Lets a generator clean up now, if a task's time limit has struck between two of its steps.

    The limit's traceback would keep it from being collected, and so keep the locks that it has taken.
    """
    with suppress(RuntimeError):  # its clean-up has yielded another step
        steps.close()

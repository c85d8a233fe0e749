"""A short TIMEOUT only while a fault lasts, so that a busy machine fails nothing before or after it."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager

from dref_django.backends import get_backend
from tests.support.patience import PATIENCE


def set_time_limit(seconds: float, alias: str = "default") -> None:
    # In place, because parts of a backend keep its parameters.
    object.__setattr__(get_backend(alias).params, "timeout", seconds)


@contextmanager
def time_limit(seconds: float, alias: str = "default") -> Iterator[None]:
    """The TIMEOUT of operations that begin within the block."""
    before = get_backend(alias).params.timeout
    set_time_limit(seconds, alias)
    try:
        yield
    finally:
        set_time_limit(before, alias)


def in_time[T](act: Callable[[], T]) -> T | Exception:
    """What `act` returns or raises. Fails the test if it blocks."""
    ending: Future[T | Exception] = Future()

    def run() -> None:
        try:
            ending.set_result(act())
        except Exception as error:
            ending.set_result(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(PATIENCE)
    assert ending.done(), f"{act} still blocks after {PATIENCE:g} s"
    return ending.result()

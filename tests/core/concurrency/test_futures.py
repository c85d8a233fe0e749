"""A time limit that strikes who waits must not block who sets the result."""

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType

import pytest

from dref_django import Counter
from dref_django.core.concurrency.futures import Future
from tests.support.patience import PATIENCE


class TimeLimit(Exception):
    pass


def strike_as_a_lock_is_taken(work: Callable[[], object]) -> None:
    """Raises as a Python function returns that has just taken a lock, before the `with` that called it goes on."""

    def strike(frame: FrameType, event: str, argument: object) -> None:
        if event == "return" and frame.f_code.co_name == "__enter__":
            raise TimeLimit

    with suppress(TimeLimit, TimeoutError):
        try:
            sys.setprofile(strike)
            work()
        finally:
            sys.setprofile(None)


def done_by_another_thread(work: Callable[[], object]) -> bool:
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    thread.join(PATIENCE)
    return not thread.is_alive()


def test_future() -> None:
    future: Future[int] = Future()
    strike_as_a_lock_is_taken(lambda: future.result(0.001))
    assert done_by_another_thread(lambda: future.set_result(1))
    assert future.result(0) == 1


@pytest.mark.parametrize("operation", ["increment", "flush"])
def test_buffered_counter(operation: str) -> None:
    counter = Counter("counted", flush_interval=3600)
    strike_as_a_lock_is_taken(getattr(counter, operation))
    assert done_by_another_thread(counter.increment)

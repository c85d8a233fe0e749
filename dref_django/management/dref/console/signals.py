"""Signal handling for the subcommands that run until they are stopped."""

import signal
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from dref_django.core.concurrency.background import BackgroundService

SIGNAL_CHECK_INTERVAL: Final = 0.5
"""Seconds between two checks for a signal. The system may deliver a signal to any thread, which does not wake the main
thread, and only the main thread can handle it."""


@contextmanager
def handling(numbers: Iterable[int], handler: Callable[[int, Any], object]) -> Iterator[None]:
    """Installs `handler(number, frame)` for these signals for the duration of the `with` block."""
    before = {number: signal.signal(number, handler) for number in numbers}
    try:
        yield
    finally:
        for number, old in before.items():
            signal.signal(number, old)


def run_until_ended(services: Sequence[BackgroundService]) -> None:
    """Runs each service on its own thread, until all have ended. SIGTERM and Ctrl-C stop them."""

    def stop(*_: object) -> None:
        for service in services:
            service.stop()

    threads = [threading.Thread(target=service.run, name=type(service).__name__) for service in services]
    with handling((signal.SIGINT, signal.SIGTERM), stop):
        try:
            for thread in threads:
                thread.start()
            for thread in threads:
                while thread.is_alive():
                    thread.join(SIGNAL_CHECK_INTERVAL)
        finally:
            stop()

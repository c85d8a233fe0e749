"""Runs schedulers during a test."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from dref_django.schedules.scheduler import Scheduler


@contextmanager
def schedulers(count: int = 1, **options: Any) -> Iterator[list[Scheduler]]:
    running = [Scheduler("default", **options) for _ in range(count)]
    threads = [threading.Thread(target=each.run) for each in running]
    for thread in threads:
        thread.start()
    try:
        yield running
    finally:
        for each in running:
            each.stop()
        for thread in threads:
            thread.join()

"""Runs the jobs that outlive their request, in threads. A real shop would hand them to its task queue."""

import logging
import threading
import time
from collections.abc import Callable
from typing import Any, Final

from django.db import connections

from dref_django import DRefError, LockTimeout

logger = logging.getLogger(__name__)

THREAD_NAME: Final = "demo-job"
GRACE: Final = 3.0
"""Seconds for which a stopping server waits for its jobs."""

_stopping = threading.Event()


class Stopped(Exception):
    """Ends a job because its server is stopping."""


def start(job: Callable[..., None], *arguments: Any) -> None:
    def run() -> None:
        try:
            job(*arguments)
        except Stopped, LockTimeout:  # the second: another process is running this job
            pass
        except DRefError as error:
            logger.warning("demo: the job %s has ended early: %s", job.__name__, error)
        finally:
            connections.close_all()

    threading.Thread(target=run, name=THREAD_NAME, daemon=True).start()


def pause(seconds: float) -> None:
    """Waits between two steps of a job. Raises `Stopped` if the server is stopping."""
    if _stopping.wait(seconds):
        raise Stopped


def stop() -> None:
    """Ends each job at its next pause, and waits for that."""
    _stopping.set()
    deadline = time.monotonic() + GRACE
    for thread in threading.enumerate():
        if thread.name == THREAD_NAME:
            thread.join(deadline - time.monotonic())

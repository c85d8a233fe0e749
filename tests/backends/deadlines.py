"""Makes a backend run out of time, without hurrying what a test does before and after."""

import time
from contextlib import contextmanager
from dataclasses import replace
from unittest.mock import patch

from dref_django.backends import retry
from dref_django.core.concurrency.backoff import Backoff
from tests.support.patience import FOR_EVER, PATIENCE


@contextmanager
def time_limit(backend, seconds):
    """Shortens TIMEOUT for a block that meets a fault without end. No longer limit may be what ends the block."""
    started = time.monotonic()
    with patch.object(backend, "params", replace(backend.params, timeout=seconds)):
        yield
    assert time.monotonic() - started < PATIENCE / 3


def two_attempts():
    """In this block the time is over after two attempts, however long the server takes to refuse them."""
    return patch.object(retry, "Backoff", lambda *_: Backoff(FOR_EVER, FOR_EVER))

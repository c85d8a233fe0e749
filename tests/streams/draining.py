"""Waits until the pending callbacks have run."""

import threading

from dref_django.streams import callbacks
from tests.support.scripted import PATIENCE, settle


def drained() -> None:
    """Returns when every callback that was due has run."""
    settle()
    done = threading.Event()
    callbacks.call_back(done.set)
    assert done.wait(PATIENCE)

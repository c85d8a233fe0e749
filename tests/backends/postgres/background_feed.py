"""Runs a backend's feed on the background loop."""

from collections.abc import Iterator
from contextlib import contextmanager

from dref_django.backends.postgres import PostgresBackend
from dref_django.core import event_loop
from tests.support.listening import Listening


@contextmanager
def in_background(backend: PostgresBackend, ups: int = 1) -> Iterator[Listening]:
    """A feed on the background loop, where the hub has it."""
    listening = Listening(backend)
    event_loop.submit(listening.start(ups)).result()
    try:
        yield listening
    finally:
        event_loop.submit(listening.__aexit__()).result()

"""Reads what the hub has told a watcher."""

from typing import Any

from dref_django import DRef
from dref_django.streams.stream import Stream
from tests.support.scripted import PATIENCE


def changes(ref: DRef[Any], *, every: bool = True) -> Stream[Any]:
    """An open stream of which the snapshot was taken."""
    stream = ref.changes(every=every, timeout=PATIENCE)
    next(stream.__enter__())
    return stream


def has_news(stream: Stream[Any]) -> bool:
    return stream._buffer.pop() is not None


def told(stream: Stream[Any], count: int) -> list[tuple[Any, bool]]:
    found = [next(stream) for _ in range(count)]
    return [(change.value, change.gap) for change in found]

"""Calls observers (metrics, tracing) after each batch of commands that a backend has executed."""

from collections.abc import Sequence

from dref_django.core.commands import Command

from .base import Backend, Observer


def add(observer: Observer) -> None:
    """Registers `observer` to be called with every backend's batches, except checks for data loss.

    Adding it again does nothing.
    """
    if observer not in Backend.observers:
        Backend.observers = (*Backend.observers, observer)


def remove(observer: Observer) -> None:
    Backend.observers = tuple(other for other in Backend.observers if other != observer)


def operation(commands: Sequence[Command]) -> str:
    """Returns a label for a batch in metrics and traces: its commands' kind, or "batch" if there are several kinds."""
    kinds = {type(command).__name__ for command in commands}
    return kinds.pop().lower() if len(kinds) == 1 else "batch"

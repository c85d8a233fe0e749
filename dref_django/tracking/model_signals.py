"""Connects a receiver for a model, its proxies and its children. Django sends a signal only for the exact class."""

from collections.abc import Callable
from typing import Final

from django.db.models import Model
from django.db.models.signals import ModelSignal, class_prepared

_connected: Final[dict[tuple[ModelSignal, Callable[..., None], type[Model]], None]] = {}
"""An ordered set."""


def connect(signal: ModelSignal, receiver: Callable[..., None], model: type[Model]) -> None:
    """Connects `receiver` for `model` and all its subclasses, also for those that are defined later."""
    _connected[signal, receiver, model] = None
    class_prepared.connect(_connect_class)
    _connect_class(model)


def _connect_class(sender: type[Model], **_: object) -> None:
    for signal, receiver, model in list(_connected):
        if issubclass(sender, model):
            signal.connect(receiver, sender)
    for child in sender.__subclasses__():
        _connect_class(child)

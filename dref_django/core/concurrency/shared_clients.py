"""Passes Django's cache and task backends from one of the project's jobs to the next.

Django makes new ones for each thread and context. Those for Redis then connect again, and their `close()` does nothing.
"""

import sys
from contextlib import suppress
from typing import Any

from django.core.cache import caches
lazy from django.utils.connection import BaseConnectionHandler

type Clients = dict[tuple[BaseConnectionHandler[Any], str], Any]
"""Backend objects by their handler and alias."""


def current_clients() -> Clients:
    """Returns the backends of the current context, for `reuse_clients` once this context has stopped using them."""
    handlers: list[BaseConnectionHandler[Any]] = [caches]
    if task_backends := getattr(sys.modules.get("django.tasks"), "task_backends", None):
        handlers.append(task_backends)
    clients: Clients = {}
    for handler in handlers:
        if handler.all(initialized_only=True):
            for alias in handler:
                with suppress(Exception):  # an alias that no job has used may be misconfigured
                    clients[handler, alias] = handler[alias]
    return clients


def reuse_clients(clients: Clients) -> None:
    for (handler, alias), client in clients.items():
        handler[alias] = client

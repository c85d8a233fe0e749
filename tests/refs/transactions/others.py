"""Who is outside of a transaction, and what goes to the backend."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from dref_django.backends import Backend
from dref_django.core.commands import MUTATIONS


def elsewhere[R](function: Callable[..., R], *args: Any) -> R:
    """Calls it as another writer or reader does: in a thread of its own, which is in no transaction."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function, *args).result()


class Calls:
    """What goes to a backend."""

    def __init__(self, backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
        self.sent: list[list[Any]] = []
        send = backend.send

        def recording(commands: Any, now: int | None, timeout: float) -> Any:
            self.sent.append(list(commands))
            return send(commands, now, timeout)

        monkeypatch.setattr(backend, "send", recording)

    @property
    def changing(self) -> list[list[Any]]:
        return [batch for batch in self.sent if any(isinstance(command, MUTATIONS) for command in batch)]

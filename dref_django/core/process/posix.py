"""Provides checks and fallbacks for Windows, which lacks some POSIX calls."""

from __future__ import annotations

import os
import select
from collections.abc import Callable
from functools import partial
from typing import Any

from django.core.exceptions import ImproperlyConfigured


def require_posix(what: str, instead: str) -> None:
    if not hasattr(os, "fork"):
        raise ImproperlyConfigured(f"{what} does not run on Windows: use {instead}, or WSL.")


def input_probe(socket: Any) -> Callable[[], object]:
    """Returns a function whose result is true while the socket has input. It never waits."""
    if not hasattr(select, "poll"):
        return lambda: select.select([socket], [], [], 0)[0]
    poll = select.poll()  # not select(): on POSIX it refuses descriptors from 1024 on
    poll.register(socket, select.POLLIN)
    return partial(poll.poll, 0)

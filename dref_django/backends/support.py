"""Asks a backend's server whether it knows a command. `Backend.supports` speaks only for this process."""

from __future__ import annotations

from dref_django.core.commands import Command
from dref_django.exceptions import DRefError, Unsupported

from .base import Backend


def lack_of(backend: Backend, probe: Command, timeout: float) -> Unsupported | None:
    """Sends the probe, which must do no harm, and returns the error that says that its command is not supported."""
    try:
        backend.execute([probe], timeout=min(timeout, backend.params.timeout))
    except Unsupported as error:
        return error
    except DRefError:  # others report a backend that does not answer
        return None
    return None

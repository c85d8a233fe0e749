"""Asks a backend's server whether it knows a command. `Backend.supports` answers only for this process."""

from dref_django.core.commands import Command
from dref_django.exceptions import DRefError, Unsupported

from .base import Backend


def lack_of(backend: Backend, probe: Command, timeout: float) -> Unsupported | None:
    """Sends the harmless command `probe`, and returns the `Unsupported` error if it raises one, otherwise None."""
    try:
        backend.execute([probe], timeout=min(timeout, backend.params.timeout))
    except Unsupported as error:
        return error
    except DRefError:  # other checks report a backend that does not answer
        return None
    return None

"""The marker that a store holds from the first change of a restore to its last."""

from __future__ import annotations

from typing import Final

from dref_django.backends import Backend
from dref_django.backends.contents import MARKERS
from dref_django.core.commands import Data, Read
from dref_django.core.names import grouped

MARKER: Final = grouped("restoring", MARKERS)
"""Its value is the checksum of the file in hexadecimal, then " replace" or " missing" for these options."""
PROBLEM: Final = "a restore is running or was interrupted, so some refs are not restored"
HINT: Final = "Unless it is still running, run the same `manage.py dref restore` again."


def unfinished_restore(backend: Backend, timeout: float | None = None) -> Data | None:
    """The marker's value; None if every restore has finished."""
    return backend.execute([Read(MARKER)], timeout=timeout)[0].data

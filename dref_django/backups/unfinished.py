"""Detects an unfinished restore, by a marker that the store holds from the restore's first change to its last."""

from typing import Final

from dref_django.backends import Backend
from dref_django.backends.contents import MARKERS
from dref_django.core.commands import Data, Read
from dref_django.core.names import grouped

MARKER: Final = grouped("restoring", MARKERS)
"""The marker's name. Its value is the file's checksum in hexadecimal, then " replace" or " missing" if used."""
PROBLEM: Final = "a restore is running or was interrupted, so some refs are not restored"
HINT: Final = "Unless it is still running, run the same `manage.py dref restore` again."


def unfinished_restore(backend: Backend, timeout: float | None = None) -> Data | None:
    """Returns the store's record of a restore that is running or was interrupted, or None if there is none."""
    return backend.execute([Read(MARKER)], timeout=timeout)[0].data

"""Shortens the wait for replicas."""

from unittest.mock import patch

from dref_django.backends.redis import operations
from tests.support.patience import PATIENCE


def short_wait_for_replicas():
    """The server soon stops waiting for them, and has all the rest of TIMEOUT to say so."""
    assert operations.WAIT_SHARE < 1
    return patch.object(operations, "WAIT_SHARE", 0.2 / PATIENCE)

"""Opens a backend's connection before a test disturbs it."""

from dref_django.backends.postgres import PostgresBackend
from dref_django.core.commands import Add
from tests.support.patience import PATIENCE


def warm_up(backend: PostgresBackend) -> None:
    """Leaves one idle connection."""
    backend.execute([Add("n", 1, op=b"warm up.")])
    assert backend.background.flush(PATIENCE)

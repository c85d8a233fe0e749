import pytest

from dref_django.tracking import announcer, parents, statements
from tests.support.patience import PATIENCE


@pytest.fixture(autouse=True)
def own_tracking(monkeypatch):
    """What a test tracks is forgotten after it. On a busy machine, too, `save()` waits for the backend."""
    monkeypatch.setattr(statements, "_tracked", {})
    monkeypatch.setattr(parents, "listed", {})
    monkeypatch.setattr(announcer, "LONGEST_WAIT", PATIENCE)
    statements._counters_of.cache_clear()
    yield
    statements._counters_of.cache_clear()

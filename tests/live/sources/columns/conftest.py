import pytest
from django.db import connections

from dref_django import track
from dref_django.live.delivery import column_queries
from dref_django.live.policy import Policy
from dref_django.live.sources import changed
from dref_django.tags.mistakes import warn_once
from dref_django.tracking import columns
from tests.live.sources.columns.models import LIVE, TABLES, Ticket
from tests.live.sources.columns.pages import ALIAS
from tests.tracking.conftest import own_tracking  # noqa: F401


class Everything(Policy):
    def allows(self, user, ref_name, action):
        return action == "watch"

    allows_prefix = allows


class ToDesk:
    def db_for_write(self, model, **hints):
        return ALIAS if model._meta.app_label == "desk" else None

    db_for_read = db_for_write


@pytest.fixture(autouse=True)
def tickets_changed(_isolated, own_tracking, monkeypatch, settings):  # noqa: F811
    settings.DREF_POLICY = Everything
    monkeypatch.setattr(columns, "listed", {})
    monkeypatch.setattr(changed, "SOONEST", 0.01)
    monkeypatch.setattr(column_queries, "SHARE", 1)  # on a busy machine the pauses would be long
    warn_once.cache_clear()
    return track(Ticket, live=LIVE)


@pytest.fixture
def database(request, tmp_path, settings):
    """Not SQLite's memory, where a reader in another thread makes writes fail."""
    entry = {**connections.settings["default"], "NAME": str(tmp_path / "db")}
    if getattr(request, "param", "default") == "postgresql":
        entry = connections.settings[request.getfixturevalue("postgres_tables")]
    elif connections["default"].vendor == "mysql":
        entry = {**connections.settings["default"], "NAME": "dref"}
    connections.settings[ALIAS] = entry
    settings.DATABASE_ROUTERS = [ToDesk()]
    with connections[ALIAS].schema_editor() as editor:
        for model in TABLES:
            editor.create_model(model)
    yield ALIAS
    with connections[ALIAS].schema_editor() as editor:
        for model in reversed(TABLES):
            editor.delete_model(model)
    connections[ALIAS].close()
    del connections[ALIAS]
    del connections.settings[ALIAS]

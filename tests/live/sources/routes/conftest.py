from types import SimpleNamespace

import pytest
from django.db import connections

from dref_django import track
from dref_django.live.delivery import column_queries
from dref_django.live.polling import timeouts
from dref_django.live.sources import changed, routes
from dref_django.tracking import columns
from tests.live.polling.conftest import shared_backend  # noqa: F401
from tests.live.sources.columns.pages import ALIAS
from tests.live.sources.routes import site
from tests.live.sources.routes.models import REGISTRY, TABLES, Bidder, Card, Lot, Team
from tests.support.patience import PATIENCE
from tests.tracking.conftest import own_tracking  # noqa: F401


class ToAuction:
    def db_for_write(self, model, **hints):
        return ALIAS if model._meta.app_label == "auction" else None

    db_for_read = db_for_write


@pytest.fixture(autouse=True)
def auction(_isolated, own_tracking, monkeypatch, settings, tmp_path, django_db_blocker):  # noqa: F811
    """Ann leads the only lot. The database is a file: in SQLite's memory, a reader's thread makes writes fail."""
    settings.ROOT_URLCONF = site.__name__
    settings.DATABASE_ROUTERS = [ToAuction()]
    settings.DREF_POLICY = site.AsRendered
    monkeypatch.setattr(columns, "listed", {})
    monkeypatch.setattr(routes, "apps", REGISTRY)
    monkeypatch.setattr(changed, "SOONEST", 0.01)
    monkeypatch.setattr(column_queries, "SHARE", 1)
    monkeypatch.setattr(timeouts, "TIMEOUT", PATIENCE)
    monkeypatch.setattr(timeouts, "_retry_at", {})
    monkeypatch.setattr(site, "denied", set())
    monkeypatch.setattr(site, "asked", [])
    track(Bidder, live=["name", "limit", "is_dealer", "extra"])
    track(Team, live=["name"])
    track(Card, live=["colour"])

    connections.settings[ALIAS] = {**connections.settings["default"], "NAME": str(tmp_path / "db")}
    connections.settings[ALIAS] |= {
        "ENGINE": "django.db.backends.sqlite3",
        "OPTIONS": {"init_command": "PRAGMA synchronous = OFF"},
    }
    with django_db_blocker.unblock():
        with connections[ALIAS].schema_editor() as editor:
            for model in TABLES:
                editor.create_model(model)
        ann = Bidder.objects.create(name="ann", extra={"city": "Oslo"})
        bob = Bidder.objects.create(name="bob", limit=500, is_dealer=True, extra={"city": "Rome"})
        yield SimpleNamespace(ann=ann, bob=bob, lot=Lot.objects.create(leader=ann))
    connections[ALIAS].close()
    del connections[ALIAS]
    del connections.settings[ALIAS]

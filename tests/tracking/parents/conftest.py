import pytest

from dref_django.tracking import instances
from tests.live.polling.conftest import _site, shared_backend  # noqa: F401
from tests.live.polling.transports import Open
from tests.support.patience import FOR_EVER


@pytest.fixture(autouse=True)
def _patient_site(settings, monkeypatch):
    """Everybody may watch everything. An instance's parent counts however slow the machine is."""
    settings.DREF_POLICY = Open
    monkeypatch.setattr(instances, "TRUSTED", FOR_EVER)


@pytest.fixture(params=[pytest.param("default", marks=pytest.mark.mysql), "pg"])
def alias(request, settings):
    """Sends all queries to each database in turn."""

    class Router:
        def db_for_read(self, model, **hints):
            return request.param

        db_for_write = db_for_read

    settings.DATABASE_ROUTERS = [Router()]
    return request.param

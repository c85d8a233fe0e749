import pytest

from tests.releases.stores import new_database


@pytest.fixture
def tenants_database(postgres_server, monkeypatch):
    """An empty database for a program that runs with `tenants/live_settings.py`."""
    with new_database(postgres_server.url) as database:
        monkeypatch.setenv("TENANTS_DATABASE", database["NAME"])
        yield

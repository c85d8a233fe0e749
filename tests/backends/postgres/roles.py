"""A fixture for a database role that a test may restrict."""

import secrets

import pytest
from django.db import connections


@pytest.fixture
def role(database, made, monkeypatch):
    """The alias logs in with this role, which is no superuser."""
    name = f"plan_{secrets.token_hex(4)}"
    database.sql(f"CREATE ROLE {name} LOGIN; GRANT ALL ON dref_meta, dref_entry, dref_lease TO {name}")
    monkeypatch.setitem(connections.settings[database.alias], "USER", name)
    yield name
    for backend in made:
        backend.close()
    database.sql(f"ALTER DATABASE {database.alias} CONNECTION LIMIT -1; DROP OWNED BY {name}; DROP ROLE {name}")

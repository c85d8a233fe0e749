"""The error for missing tables says how to create them."""

import pytest
from django.db import connections

from dref_django.backends import scopes
from dref_django.contrib.tenants import django_tenants
from dref_django.core.commands import Read
from dref_django.exceptions import DRefError


@pytest.mark.parametrize("has_tenants", [False, True])
def test_shared_apps_is_named_only_under_django_tenants(database, make_backend, monkeypatch, has_tenants):
    if has_tenants:
        monkeypatch.setattr(scopes, "current", django_tenants.tenants)
    monkeypatch.setitem(connections.settings[database.alias], "OPTIONS", {"options": "-c search_path=empty"})
    with pytest.raises(DRefError, match="lacks the tables") as raised:
        make_backend().execute([Read("n")])
    assert ("SHARED_APPS" in str(raised.value)) == has_tenants

"""Promises of SECURITY.md about who is let into the admin."""

import pytest
from django.contrib.auth.models import Permission, User

from dref_django import DRef
from dref_django.refs import catalog
from tests.admin.conftest import ROOT, change_url

pytestmark = pytest.mark.usefixtures("dref_isolated")


def test_permissions_let_nobody_in_who_is_not_staff(superuser):
    DRef("stray", 0).set(1)
    User.objects.update(is_staff=False)
    for address in (ROOT, change_url("stray"), f"{ROOT}locks/", f"{ROOT}flags/", f"{ROOT}health/"):
        assert "/login/" in superuser.get(address).headers.get("Location", ""), address


def test_delete_ref_alone_deletes_nothing(client_of):
    client = client_of("staff")
    User.objects.get().user_permissions.add(Permission.objects.get(codename="delete_ref"))
    DRef("stray", 0).set(1)
    assert client.post(f"{ROOT}stray/delete/", {"version": catalog.find("stray").version}).status_code == 403
    assert catalog.find("stray") is not None

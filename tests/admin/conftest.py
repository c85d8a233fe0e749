"""The admin on every backend, and a client for each kind of user."""

from collections.abc import Callable
from urllib.parse import urlencode

import pytest
from django.contrib.admin.utils import quote
from django.contrib.auth.models import Permission, User
from django.test import Client

from tests.support.probes import patient_probes  # noqa: F401

ROOT = "/admin/dref_django/ref/"
KINDS_OF_USER = ("superuser", "viewer", "changer", "breaker", "owner", "staff", "nobody")
RIGHTS = {"viewer": "view_ref", "changer": "change_ref", "breaker": "break_lock"}
RIGHTS |= {"owner": "change_setting change_flag", "onlooker": "view_setting view_flag"}
RIGHTS |= {"pricer": "change_setting", "switcher": "change_flag"}

ClientOf = Callable[[str], Client]


@pytest.fixture
def client_of(db: None) -> ClientOf:
    """`client_of("viewer")`: logged in as one with just that right; "nobody" is not logged in."""

    def get(kind: str) -> Client:
        client = Client()
        if kind == "nobody":
            return client
        user = User.objects.create_user(kind, password="secret", is_staff=True, is_superuser=kind == "superuser")
        for codename in RIGHTS.get(kind, "").split():
            permission = Permission.objects.get(content_type__app_label="dref_django", codename=codename)
            user.user_permissions.add(permission)
        client.force_login(user)
        return client

    return get


@pytest.fixture
def superuser(client_of: ClientOf) -> Client:
    return client_of("superuser")


@pytest.fixture
def numeric_usernames(monkeypatch):
    monkeypatch.setattr(User, "USERNAME_FIELD", "id")
    monkeypatch.setattr(User, "__str__", lambda user: user.username)  # Django's own needs a string, too


def change_url(name: str) -> str:
    return f"{ROOT}{quote(name)}/change/"


def break_url(name: str, token: int, kind: str = "lock") -> str:
    return f"{ROOT}locks/break/?{urlencode({'kind': kind, 'name': name, 'token': token})}"

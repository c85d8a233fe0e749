"""On PostgreSQL, counts stay apart from the project's transactions."""

import pytest
from django.db import connections, transaction
from django.http import HttpResponse
from django.test import Client
from django.urls import path

from dref_django import DRefError, Limit, join_transaction, limit
from tests.support.kinds import installed, make

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "pg"])

urlpatterns = []


@pytest.fixture(autouse=True)
def _on_the_projects_database(request, db):
    with installed(make("postgres", request, options={"DATABASE_ALIAS": "pg"})):
        yield


def test_a_request_that_is_rolled_back_stays_counted(settings, monkeypatch):
    @limit("1/h")
    def failing(request):
        assert connections["pg"].in_atomic_block
        transaction.set_rollback(True, "pg")
        return HttpResponse(status=400)

    monkeypatch.setitem(connections.settings["pg"], "ATOMIC_REQUESTS", True)
    monkeypatch.setitem(globals(), "urlpatterns", [path("", failing)])
    settings.ROOT_URLCONF = __name__
    assert [Client().get("/").status_code for _ in range(2)] == [400, 429]


def test_join_transaction_neither_includes_a_take_nor_allows_a_reset():
    logins = Limit("login", "1/h", unavailable="raise")
    with transaction.atomic("pg"), join_transaction():
        assert logins.take("ada")
        with pytest.raises(DRefError, match="after join_transaction"):
            logins.reset("ada")
        transaction.set_rollback(True, "pg")
    assert not logins.take("ada")

"""Aliases of one database share their refs' names, and those of different databases do not."""

from types import SimpleNamespace

import pytest
from django.db import connections

from dref_django.fields.databases import aliases
from tests.fields.shop.models import Article
from tests.fields.site import sqlite


def postgres(**more):
    return {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", **more}


@pytest.fixture
def declare(monkeypatch, settings):
    """Adds aliases to DATABASES. Nothing connects to them."""

    def declare(same=None, **databases):
        for alias, given in databases.items():
            monkeypatch.setitem(connections.settings, alias, given)
        settings.DREF_SAME_DATABASE = same or {}

    return declare


def name_in(alias):
    return Article.views.at(1, using=alias).name


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        (sqlite("a.db"), sqlite("./a.db", CONN_MAX_AGE=5), True),
        (sqlite("a.db"), sqlite("b.db"), False),
        (sqlite("a.db"), sqlite("b.db", TEST={"MIRROR": "first"}), True),
        (sqlite("a.db"), sqlite("b.db", TEST={"MIRROR": "unknown"}), False),
        (sqlite(":memory:"), sqlite(":memory:"), False),
        (sqlite("file:a?mode=memory"), sqlite("file:a?mode=memory"), False),
        (sqlite(""), sqlite(""), False),
        (postgres(), postgres(OPTIONS={"sslmode": "require"}), True),
        (postgres(), postgres(OPTIONS={"options": "-c search_path=archive"}), False),
        (postgres(), postgres(NAME="./shop"), False),
    ],
)
def test_settings_show_whether_two_aliases_are_one_database(declare, first, second, is_same):
    declare(first=first, second=second)
    assert name_in("second") == f"{'first' if is_same else 'second'}/shop.article.1.views"
    assert aliases.same_database("first") == (("first", "second") if is_same else ("first",))
    assert name_in("default") == "shop.article.1.views"


def test_default_database_keeps_its_names(declare):
    declare(same={"default": "first"}, first=sqlite("a.db"))
    assert name_in("default") == "shop.article.1.views"


@pytest.mark.parametrize(
    ("same", "written", "used"),
    [({}, "second", "second"), ({}, "default", "first"), ({"second": "first"}, "second", "first")],
)
def test_names_follow_the_alias_that_a_router_writes_unless_it_is_declared(declare, settings, same, written, used):
    declare(same, first=sqlite("a.db"), second=sqlite("a.db"))
    settings.DATABASE_ROUTERS = [SimpleNamespace(db_for_write=lambda model, **hints: written)]
    assert name_in("first") == name_in("second") == f"{used}/shop.article.1.views"


def test_aliases_that_look_alike_are_reported_until_they_are_declared(declare):
    declare(first=postgres(), twin=postgres(), unclear=postgres(USER="other"), unused=sqlite(":memory:"))
    assert list(aliases.lookalikes()) == [("unclear", "first")]
    for primary in ("unclear", "first"):
        declare(same={"unclear": primary})
        assert list(aliases.lookalikes()) == []
        assert name_in("unclear") == f"{primary}/shop.article.1.views"

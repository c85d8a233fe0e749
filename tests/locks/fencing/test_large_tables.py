"""A fenced write may have more rows than one statement can list."""

import pytest
from django.db import connections

from dref_django import LockLost, fence
from dref_django.locks.claims import MOST_KEYS
from tests.support.effort import THOROUGH

from .models import Shop
from .writes import FORMER, INSIDE, KEY, NEWER, OLDER, Subject

pytestmark = [pytest.mark.django_db(databases=["default", "pg"]), pytest.mark.mysql]


def many_rows(alias):
    if THOROUGH:
        return 200_000
    if connections[alias].vendor == "postgresql":
        return 70_000  # it takes at most 65,535 parameters, and fewer than 20,000 composite keys
    return 5 * MOST_KEYS


def filled(kind, alias, count):
    subject = Subject(kind, alias, OLDER)
    subject.reset(INSIDE)
    if kind != "child":
        subject.add_rows(count - 1)
        return subject
    Subject("parent", alias, OLDER).add_rows(count - 1)
    with connections[alias].cursor() as cursor:
        cursor.execute("INSERT INTO app_sweptchild SELECT id, '' FROM app_sweptparent WHERE id > %s", [KEY])
    return subject


def analyze(model, alias):
    """Updates PostgreSQL's statistics of the model's tables.

    Autovacuum sees none of a test's rows. With its statistics, even Django's own write takes quadratic time.
    """
    if connections[alias].vendor == "postgresql":
        with connections[alias].cursor() as cursor:
            for table in (Shop, model, *model._meta.parents):
                cursor.execute(f"ANALYZE {table._meta.db_table}")


@pytest.fixture
def server_side_binding(alias, monkeypatch):
    """Makes a connection to PostgreSQL work as that option of `DATABASES` does."""
    connection = connections[alias]
    if connection.vendor == "postgresql":
        from django.db.backends.postgresql.base import ServerBindingCursor

        monkeypatch.setitem(connection.settings_dict["OPTIONS"], "server_side_binding", True)
        monkeypatch.setitem(vars(connection.features), "uses_server_side_binding", True)
        monkeypatch.setattr(connection.connection, "cursor_factory", ServerBindingCursor)


@pytest.mark.usefixtures("server_side_binding")
@pytest.mark.parametrize("count", [MOST_KEYS, MOST_KEYS + 1, pytest.param("many", marks=pytest.mark.trial)])
@pytest.mark.parametrize("kind", ["plain", "composite", "child"])
def test_rightful_holder_writes_all_rows(alias, kind, count):
    if count == "many":
        count = many_rows(alias)
    subject = filled(kind, alias, count)
    analyze(subject.model, alias)
    changed = {"extra": "done"} if kind == "child" else {"note": "done"}
    with fence(NEWER):
        assert subject.joined.update(**changed) == count
    assert subject.rows.filter(fence_token=NEWER, **changed).count() == count
    if kind != "child":  # Django loads each child's parent
        with fence(NEWER + 1):
            assert subject.joined.delete()[0] == count


@pytest.mark.parametrize("kind", ["plain", "composite"])
def test_one_newer_row_among_many_keeps_all_of_them(alias, kind):
    subject = filled(kind, alias, 2 * MOST_KEYS + 1)
    with fence(NEWER):
        subject.rows.filter(id=KEY + 2 * MOST_KEYS).update(note="newer")
    with fence(FORMER), pytest.raises(LockLost):
        subject.joined.order_by("id").update(note="stale")
    assert not subject.rows.filter(fence_token=FORMER).exists()

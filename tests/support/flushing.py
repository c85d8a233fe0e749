"""A pytest plugin that empties, after a transactional test, only the tables that have rows.

Django truncates every table and then makes all content types and permissions again, which takes longer than most tests.
"""

from contextlib import nullcontext

import pytest
from django.apps import apps
from django.db import connections, transaction
from django.db.models.signals import post_migrate
from django.test import TransactionTestCase

MADE_BY_MIGRATE = ("django_content_type", "auth_permission")


def made_by_migrate(alias):
    with connections[alias].cursor() as cursor:
        existing = connections[alias].introspection.table_names(cursor)
        rows = []
        for table in MADE_BY_MIGRATE:
            if table in existing:
                cursor.execute(f"SELECT * FROM {table} ORDER BY id")  # noqa: S608
                rows.append(cursor.fetchall())
        return rows


def empty_used_tables(alias):
    connection = connections[alias]
    names = connection.introspection.django_table_names(only_existing=True, include_views=False)
    tables = [connection.ops.quote_name(name) for name in names if name not in MADE_BY_MIGRATE]
    if not tables:
        return
    if connection.vendor == "mysql":  # SQLite in memory records no store ids, so the tests expect none
        tables.append("dref_django_store")
    # Foreign keys are checked at the commit, so the order of the tables does not matter. MySQL checks them at once.
    unchecked = connection.constraint_checks_disabled() if connection.vendor == "mysql" else nullcontext()
    with unchecked, transaction.atomic(using=alias), connection.cursor() as cursor:
        cursor.execute("SELECT " + ", ".join(f"EXISTS (SELECT 1 FROM {table})" for table in tables))  # noqa: S608
        for table, has_rows in zip(tables, cursor.fetchone(), strict=True):
            if has_rows:
                cursor.execute(f"DELETE FROM {table}")  # noqa: S608


@pytest.fixture(scope="session", autouse=True)
def _quick_flush():
    # pytest-django makes its own subclass for each test, and has no hook for another base class.
    set_up = TransactionTestCase._fixture_setup.__func__
    flush_everything = TransactionTestCase._fixture_teardown
    before = {}

    def remember(cls):
        set_up(cls)
        before.clear()
        before.update({alias: made_by_migrate(alias) for alias in cls._databases_names(include_mirrors=False)})

    def flush(self):
        if any(made_by_migrate(alias) != rows for alias, rows in before.items()):
            flush_everything(self)
            return
        app = apps.get_app_config("dref_django")
        for alias in before:
            empty_used_tables(alias)
            if self.available_apps is None:  # as `flush` does: the app learns by this signal that the rows are gone
                post_migrate.send(app, app_config=app, verbosity=0, interactive=False, using=alias)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TransactionTestCase, "_fixture_setup", classmethod(remember))
        patch.setattr(TransactionTestCase, "_fixture_teardown", flush)
        yield

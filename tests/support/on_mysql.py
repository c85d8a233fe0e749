"""A pytest plugin that runs the tests of Django's database `default` on MySQL or MariaDB, for `make mysql`."""

import os
import secrets

import pytest
from django.conf import settings
from django.db import connections

from tests.support.mysql import SERVERS

SERVER = os.environ.get("DREF_TEST_MYSQL", "mysql")
ON_POSTGRES = {"pg", "postgres", "postgresql"}


def is_on_mysql():
    return settings.DATABASES["default"]["ENGINE"] == "django.db.backends.mysql"


def new_database():
    """An entry of DATABASES for an empty database on the server."""
    import MySQLdb  # only `make mysql` installs it

    entry = {key: connections.settings["default"][key] for key in ("ENGINE", "USER", "HOST", "PORT")}
    entry["NAME"] = f"site_{secrets.token_hex(8)}"
    with MySQLdb.connect(host=entry["HOST"], port=entry["PORT"], user=entry["USER"]) as connection:
        connection.cursor().execute(f"CREATE DATABASE {entry['NAME']}")
    return entry


@pytest.fixture(scope="session", autouse=True)
def mysql_server():
    """Runs the server that `DATABASES["default"]` points at, if that is MySQL or MariaDB."""
    if not is_on_mysql():
        yield
        return
    with SERVERS[SERVER]() as server:
        connections.settings["default"]["PORT"] = server.port
        yield


def pytest_sessionstart():
    if is_on_mysql():  # the processes that tests start have databases of their own
        os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"


def uses_default(item):
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    parts = [part for each in parameters for part in (each if isinstance(each, tuple) else (each,))]
    if any(type(part) is str and part in ON_POSTGRES for part in parts):
        return False
    if {"site", "converting"} & set(item.fixturenames) and hasattr(item.module, "Site"):
        return item.nodeid.startswith("tests/fields/")
    if marker := item.get_closest_marker("django_db"):
        databases = marker.kwargs.get("databases") or ["default"]
        return databases == "__all__" or "default" in databases
    return not {"db", "transactional_db", "database"}.isdisjoint(item.fixturenames)


def cannot_apply(item):
    """Whether a mark `not_mysql` excludes the test from this server."""
    for mark in item.iter_markers("not_mysql"):
        if len(mark.args) != 1 or not mark.args[0]:
            raise pytest.UsageError(f"{item.nodeid}: the mark not_mysql needs a reason.")
        if mark.kwargs.get("server", SERVER) == SERVER:
            return True
    return False


def is_selected(item):
    is_excluded = cannot_apply(item)  # in every run, so that `make test` notices a missing reason
    if not is_on_mysql():
        return not item.get_closest_marker("only_mysql")
    if is_excluded:
        return False
    return bool(item.get_closest_marker("mysql")) or uses_default(item)


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config, items):
    for item in items:  # before `-m` chooses
        if item.get_closest_marker("only_mysql"):
            item.add_marker("mysql")
    yield
    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    items[:] = filter(is_selected, items)

"""Real signals strike quick, slow and failing commits on each database driver."""

import collections
import json
import secrets
import signal
import subprocess
import sys

import psycopg
import pytest

from tests.settings import postgres_alias
from tests.support.children import ROOT
from tests.support.effort import THOROUGH
from tests.support.on_mysql import new_database

pytestmark = [pytest.mark.trial, pytest.mark.posix, pytest.mark.skipif(not THOROUGH, reason="runs before a release")]


@pytest.fixture
def database(driver, request, tmp_path):
    if driver == "sqlite3":
        return {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "site.sqlite3")}
    if driver == "mysqlclient":
        return new_database()
    url = request.getfixturevalue("postgres_server").url
    name = f"struck_{secrets.token_hex(6)}"
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name}")
    return {**postgres_alias(url), "NAME": name}


@pytest.mark.parametrize(
    "driver", ["sqlite3", "psycopg", "psycopg2", pytest.param("mysqlclient", marks=pytest.mark.only_mysql)]
)
def test_no_hook_outlives_its_transaction(driver, database):
    command = [sys.executable, "-m", "tests.core.hooks.struck_commits", driver, json.dumps(database)]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False)
    # psycopg2 prints and drops a KeyboardInterrupt while it decodes an error. Python then exits by that signal.
    assert done.returncode == 0 or (driver, done.returncode) == ("psycopg2", -signal.SIGINT)
    paces = json.loads(done.stdout)
    print(paces)
    counts = sum(map(collections.Counter, paces.values()), collections.Counter())
    assert counts["struck in the commit"] >= 100
    assert 0 < counts["committed in the commit"] < counts["struck in the commit"]
    assert not [name for name in counts if name.startswith(("change without rows", "value overwritten", "job lost"))]

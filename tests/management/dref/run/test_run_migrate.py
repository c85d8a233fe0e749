"""Containers that start together run `migrate` with the line of docs/operations/deployment.md."""

import os
import re
import shlex
import subprocess
import sys
from contextlib import ExitStack

import psycopg
import pytest

from tests.releases.stores import conninfo, load_postgres, new_database, unpack
from tests.settings import postgres_alias
from tests.support.examples import ROOT
from tests.support.patience import PATIENCE
from tests.support.servers import PostgresServer

pytestmark = pytest.mark.trial

(LINE,) = re.findall(r"\$ (.* dref run .* migrate.*)", (ROOT / "docs/operations/deployment.md").read_text())
MANAGE = """
import sys
from django.conf import settings
from django.core.management import execute_from_command_line
settings.configure(**{!r})
execute_from_command_line(sys.argv)
"""
MIGRATION = """
from django.db import migrations

def wait_for_the_others(*_):
    from dref_django.locks.inspection import locks
    from tests.support.patience import PATIENCE
    from tests.support.processes import wait_until
    wait_until(lambda: [each.waiters for each in locks()] == [2], "two waiters", 3 * PATIENCE)

class Migration(migrations.Migration):
    atomic = False
    operations = [
        migrations.RunPython(wait_for_the_others),
        migrations.RunSQL("CREATE TABLE once (n integer)"),
        migrations.RunSQL("CREATE INDEX CONCURRENTLY ON once (n)"),
    ]
"""


@pytest.fixture
def database(postgres_server):
    with new_database(postgres_server.url) as made:
        yield made


def project(folder, database, backend):
    (folder / "shop" / "migrations").mkdir(parents=True)
    (folder / "shop" / "migrations" / "__init__.py").touch()
    (folder / "shop" / "migrations" / "0001_initial.py").write_text(MIGRATION)
    settings = {
        "SECRET_KEY": "test",
        "INSTALLED_APPS": ["dref_django", "shop"],
        "DATABASES": {"default": database},
        "DREF_BACKEND": {"TIMEOUT": PATIENCE, "KEY_PREFIX": database["NAME"], **backend},
        "SILENCED_SYSTEM_CHECKS": ["dref.E023"],  # the tests' Redis keeps nothing on the disk
    }
    (folder / "manage.py").write_text(MANAGE.format(settings))


def start(folder, line):
    words = [sys.executable if word == "python" else word for word in shlex.split(line)]
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    return subprocess.Popen(
        words, cwd=folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


@pytest.mark.parametrize(
    ("backend", "release"),
    [("postgres", None), ("postgres", "a825627"), ("postgres", "5c37b41"), ("redis", None), ("raft", None)],
)
def test_three_starts_migrate_once(request, tmp_path, database, backend, release):
    options = {}
    if backend == "redis":
        options["URL"] = request.getfixturevalue("redis_server").url
    elif backend == "raft":
        options["DATA_DIR"] = str(tmp_path / "raft")
    if release:
        load_postgres(database, unpack(release, "postgres", tmp_path))
    project(tmp_path, database, {"BACKEND": backend, "OPTIONS": options})

    with ExitStack() as stack:
        processes = [stack.enter_context(start(tmp_path, LINE)) for _ in range(3)]
        for process in processes:
            stack.callback(process.kill)
        said = [process.communicate(timeout=6 * PATIENCE)[0] for process in processes]

    assert [process.returncode for process in processes] == [0, 0, 0], said
    assert sorted("Applying" in each for each in said) == [False, False, True]


def test_line_waits_for_a_database_that_starts_later(tmp_path):
    with PostgresServer(fsync=False) as server:
        project(tmp_path, postgres_alias(server.url), {"BACKEND": "postgres"})
        server.stop()
        with start(tmp_path, f"{LINE} dref_django") as process:
            try:
                assert any("Still waiting" in line for line in process.stdout)
                server.start()
                said, _ = process.communicate(timeout=3 * PATIENCE)
            finally:
                process.kill()
    assert process.returncode == 0, said


def test_another_command_creates_no_tables(tmp_path, database):
    project(tmp_path, database, {"BACKEND": "postgres"})
    said, _ = start(tmp_path, "python manage.py dref run --lock report -- true").communicate(timeout=3 * PATIENCE)
    assert "lacks the tables" in said
    with psycopg.connect(conninfo(database)) as connection:
        assert connection.execute("SELECT to_regclass('dref_lease')").fetchone() == (None,)

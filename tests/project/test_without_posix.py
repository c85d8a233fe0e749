"""A project runs on Linux without the names that only POSIX has, and what needs them says so."""

import json
import secrets
import subprocess
import sys

import pytest
from django.db import connections

from tests.support.patience import PATIENCE
from tests.support.processes import ROOT


def run(backend, *command, **setting):
    setting = json.dumps({"BACKEND": backend, "TIMEOUT": PATIENCE, **setting})
    program = [sys.executable, "-m", "tests.project.without_posix", setting, *command]
    return subprocess.run(program, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.trial
def test_refs_locks_admin_and_shell_work_in_memory():
    done = run("memory")
    assert done.stdout == "2\n", done.stderr


def test_refs_locks_admin_and_shell_work_on_raft(tmp_path):
    done = run("raft", OPTIONS={"DATA_DIR": str(tmp_path / "data")})
    assert done.stdout == "2\n", done.stderr


@pytest.mark.trial
def test_refs_locks_admin_and_shell_work_on_redis(redis_server):
    done = run("redis", KEY_PREFIX=secrets.token_hex(6), OPTIONS={"URL": redis_server.url})
    assert done.stdout == "2\n", done.stderr


@pytest.mark.trial
def test_refs_locks_admin_and_shell_work_on_postgres(own_postgres_tables):
    database = connections.settings[own_postgres_tables]
    done = run("postgres", DATABASE={key: database[key] for key in ("ENGINE", "NAME", "USER", "HOST", "PORT")})
    assert done.stdout == "2\n", done.stderr


@pytest.mark.trial
def test_what_cannot_work_says_so():
    done = run("memory", "dref", "run", "--lock", "report", "--", "true")
    assert done.returncode
    assert "manage.py dref run does not run on Windows" in done.stderr
    assert "Traceback" not in done.stderr

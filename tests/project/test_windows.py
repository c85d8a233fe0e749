"""A project starts without the names that only POSIX has, and what needs them says so."""

import json
import secrets
import subprocess
import sys

import pytest

from tests.support.processes import ROOT


def run(backend, *command):
    program = [sys.executable, "-m", "tests.project.without_posix", json.dumps(backend), *command]
    return subprocess.run(program, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.trial
def test_refs_locks_admin_and_shell_work_in_memory():
    done = run("memory")
    assert done.stdout == "2\n", done.stderr


@pytest.mark.trial
def test_refs_locks_admin_and_shell_work_on_redis(redis_server):
    done = run({"BACKEND": "redis", "KEY_PREFIX": secrets.token_hex(6), "OPTIONS": {"URL": redis_server.url}})
    assert done.stdout == "2\n", done.stderr


@pytest.mark.trial
@pytest.mark.parametrize(
    ("backend", "command", "what"),
    [
        ("raft", "check", "The raft backend"),
        ("postgres", "dref get visits", "The postgres backend"),
        ("memory", "dref run --lock report -- true", "manage.py dref run"),
    ],
)
def test_what_cannot_work_says_so(backend, command, what):
    done = run(backend, *command.split())
    assert done.returncode
    assert f"{what} does not run on Windows" in done.stderr
    assert "Traceback" not in done.stderr

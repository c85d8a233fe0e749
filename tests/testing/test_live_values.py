"""A project's tests never change, nor see, the values of the server that its settings name."""

import subprocess
import sys
from pathlib import Path

import pytest

from dref_django import Counter, Flag, backends
from dref_django.backends import settings as conf
from tests.support.kinds import installed
from tests.support.servers import HasUrl

ROOT = Path(__file__).parents[2]
CASES = "tests/testing/project/cases.py"
SETTINGS = "--settings=tests.testing.project.settings"
# manage.py as on macOS and Windows, where the workers of `--parallel` are new interpreters.
SPAWNING = """
import multiprocessing
from django.core.management import execute_from_command_line
multiprocessing.set_start_method("spawn")
execute_from_command_line()
"""


@pytest.mark.trial
@pytest.mark.parametrize(
    "runner",
    [
        ["-m", "django", "test", SETTINGS, "--pattern", "cases.py", "tests.testing.project"],
        ["-m", "django", "test", SETTINGS, "--pattern", "cases.py", "--parallel", "2", "tests.testing.project"],
        ["-m", "pytest", "--ds=tests.testing.project.settings", "-p", "no:xdist", CASES],
    ],
    ids=["manage.py test", "parallel", "pytest"],
)
def test_live_values_are_left_alone(runner: list[str], redis_server: HasUrl) -> None:
    live = conf.parse("default", {"BACKEND": "redis", "KEY_PREFIX": "live", "OPTIONS": {"URL": redis_server.url}})
    with installed(backends.make_backend(live)):
        Counter("visits").set(777)
        Flag("maintenance").set(False)
        done = subprocess.run([sys.executable, *runner], cwd=ROOT, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
        assert " 7 passed" in done.stdout or "Ran 5 tests" in done.stderr
        assert Counter("visits").get() == 777
        assert not Flag("maintenance").get()


def test_spawned_workers_isolate_their_tests(redis_server, tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    command = [sys.executable, "-c", SPAWNING, "test", SETTINGS, "--parallel", "2", "tests.testing.project.cases"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Ran 5 tests" in done.stderr


@pytest.mark.trial
@pytest.mark.parametrize(
    ("kind", "runner"),
    [
        ("postgres", ["django", "test", "--pattern", "cases.py", "--parallel", "2", "tests.testing.project"]),
        ("postgres", ["pytest", "-p", "no:randomly", f"{CASES}::test_function_starts_from_nothing", CASES]),
        ("redis", ["django", "test", "--pattern", "cases.py", "--parallel", "2", "tests.testing.project"]),
    ],
)
def test_tests_on_a_server_are_isolated_as_in_memory(kind, runner, request, monkeypatch):
    request.getfixturevalue(f"{kind}_server")
    monkeypatch.setenv("TESTS_USE", kind)
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "tests.testing.project.on_servers")
    done = subprocess.run([sys.executable, "-m", *runner], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert " 7 passed" in done.stdout or "Ran 5 tests" in done.stderr

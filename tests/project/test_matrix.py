"""Which tests count as repeats on further backends, and so leave `make test`."""

import os
import subprocess
import sys

from tests.support.examples import ROOT

TESTS = """
import pytest

@pytest.mark.parametrize("kind", ["memory", "redis", "postgres", "raft"])
def test_feature(kind): ...

@pytest.mark.parametrize("pair", [("pg", "redis"), ("pg", "postgres")], ids="-".join)
def test_field(pair): ...

@pytest.mark.parametrize("kind", ["postgres", "nodes"])
def test_of_these_alone(kind): ...

@pytest.mark.parametrize("kind", [pytest.param("redis", marks=pytest.mark.trial), "postgres"])
def test_whose_first_is_a_trial(kind): ...
"""
ONLY_REPEATS = """
from tests.support.matrix import IS_REPEAT

def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if item.stash[IS_REPEAT]]
"""
IN_MATRIX = ["test_feature[postgres]", "test_feature[raft]", "test_field[pg-postgres]"]


def chosen(folder, *arguments):
    (folder / "test_it.py").write_text(TESTS)
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "tests.support.matrix", "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", *arguments]
    done = subprocess.run(command, cwd=folder, env=os.environ | plugins, capture_output=True, text=True, check=True)
    return [line.removeprefix("test_it.py::") for line in done.stdout.splitlines() if line.startswith("test_it.py::")]


def test_only_a_test_that_also_runs_on_memory_or_redis_is_a_repeat(tmp_path):
    assert chosen(tmp_path, "-m", "matrix") == IN_MATRIX


def test_a_trial_has_repeats_too(tmp_path):
    (tmp_path / "conftest.py").write_text(ONLY_REPEATS)
    assert chosen(tmp_path) == [*IN_MATRIX, "test_whose_first_is_a_trial[postgres]"]

"""People copy the example project, so it needs nothing else of this repository."""

import os
import shutil
import subprocess
import sys

import pytest

from tests.support.processes import ROOT

pytestmark = pytest.mark.trial


def test_copy_runs_without_the_tests(tmp_path):
    shutil.copytree(ROOT / "example_project", tmp_path / "example_project")
    (tmp_path / "tests.py").write_text("raise ImportError('the copy has no tests')")
    command = [sys.executable, "-m", "example_project.demo", "--backend", "memory", "--check"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout.startswith("checked"), done.stderr


def test_own_tests_of_the_demo_pass(tmp_path):
    command = [sys.executable, "manage.py", "test", "example_project", "--settings", "example_project.settings"]
    environment = {**os.environ, "DREF_DEMO_DIR": str(tmp_path)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert "Ran 2 tests" in done.stderr
    assert done.returncode == 0, done.stderr

"""People copy the example project, so it needs nothing else of this repository."""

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

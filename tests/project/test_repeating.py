"""Every run has the same order, and a failed run names the command that repeats each failure."""

import os
import subprocess
import sys

from tests.support.examples import ROOT

TESTS = """
import pytest

@pytest.mark.parametrize("text", ["fine", "it's $broken"])
def test_text(text):
    assert text == "fine"
"""


def output_of(directory, *command):
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "pytest_randomly,tests.support.repeating"}
    environment = {**os.environ, **plugins, "PYTHONPATH": str(ROOT)}
    return subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False).stdout


def test_named_command_runs_the_failed_test_alone(tmp_path):
    (tmp_path / "test_texts.py").write_text(TESTS)
    *_, command, summary = output_of(tmp_path, sys.executable, "-m", "pytest", "--randomly-seed=7").splitlines()
    assert " 1 failed, 1 passed in " in summary
    again = output_of(tmp_path, "sh", "-c", command)
    assert "--randomly-seed=7" in again.partition("collected")[0]
    assert " 1 failed in " in again


def test_order_changes_only_with_the_seed(tmp_path):
    (tmp_path / "test_many.py").write_text("".join(f"def test_{number}(): pass\n" for number in range(20)))

    def order(*options):
        output = output_of(tmp_path, sys.executable, "-m", "pytest", "--collect-only", "-q", *options)
        return [line for line in output.splitlines() if "::" in line]

    first = order()
    assert len(first) == 20
    assert order() == first
    assert order("--randomly-seed=7") != first

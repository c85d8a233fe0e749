"""A failed run names the command that repeats each failure."""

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


def test_named_command_runs_the_failed_test_alone(tmp_path):
    (tmp_path / "test_texts.py").write_text(TESTS)
    plugins = {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_PLUGINS": "pytest_randomly,tests.support.repeating"}
    environment = {**os.environ, **plugins, "PYTHONPATH": str(ROOT)}

    def output_of(*command):
        return subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        ).stdout

    *_, command, summary = output_of(sys.executable, "-m", "pytest", "--randomly-seed=7").splitlines()
    assert " 1 failed, 1 passed in " in summary
    again = output_of("sh", "-c", command)
    assert "--randomly-seed=7" in again.partition("collected")[0]
    assert " 1 failed in " in again

"""A pytest plugin that seeds the order of the tests, and ends a run with the command that repeats each failure."""

import os
import shlex
import sys

import pytest

from tests.support.effort import IN_CI, THOROUGH


@pytest.hookimpl(tryfirst=True)  # before pytest-randomly picks a new seed
def pytest_configure(config):
    # A seed in `addopts` would make `-p no:randomly` an error.
    if config.getoption("randomly_seed", None) == "default":
        config.option.randomly_seed = 1


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_terminal_summary(terminalreporter, config):
    yield  # pytest's own list of failures comes first
    reports = [*terminalreporter.stats.get("failed", ()), *terminalreporter.stats.get("error", ())]
    if not reports:
        return
    command = [os.path.relpath(sys.executable, config.rootpath), "-m", "pytest"]
    if IN_CI:
        command.insert(0, "THOROUGH=1" if THOROUGH else "CI=1")
    if server := os.environ.get("DREF_TEST_MYSQL"):
        command.insert(0, f"DREF_TEST_MYSQL={server}")
    if settings := config.getoption("ds", None):
        command.append(f"--ds={settings}")
    if (seed := config.getoption("randomly_seed", "default")) != "default":
        command.append(f"--randomly-seed={seed}")
    terminalreporter.section("to repeat a failure")
    for test in dict.fromkeys(report.nodeid for report in reports):
        terminalreporter.line(shlex.join([*command, test]))

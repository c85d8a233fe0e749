"""Runs the sweep in a process of its own: one small scenario, or with `THOROUGH=1` all of them."""

import shlex
import subprocess
import sys

import pytest

from tests.streams.switches.scenarios import SCENARIOS
from tests.support.effort import THOROUGH
from tests.support.examples import ROOT

only_thorough = pytest.mark.skipif(not THOROUGH, reason="runs with THOROUGH=1")
may_take_long = pytest.mark.timeout(3600)  # a busy machine delays each switch of threads
TOPICS = [pytest.param(topic, marks=[pytest.mark.trial, only_thorough, may_take_long]) for topic in SCENARIOS]


def python(*arguments):
    return subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("chosen", ["peek connect: close | connect", *TOPICS])
def test_only_the_known_faults_occur(chosen):
    done = python("-m", "tests.streams.switches", chosen)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.trial
@only_thorough
def test_a_failure_prints_a_command_that_repeats_it():
    failed = python("-m", "tests.streams.switches", ": increment | count_and_show")  # a known fault, threads swapped
    repeated = python(*shlex.split(failed.stdout.split("repeat with: python")[1]))
    assert failed.returncode == repeated.returncode == 1
    assert "FAILED: a counted row missed a write of this process, in 1 schedules" in repeated.stdout

"""A time limit that strikes just as a thread gets a mutex must not leave it locked."""

import subprocess
import sys

import pytest

from tests.support.examples import ROOT
from tests.support.patience import PATIENCE

PROGRAM = """
import signal, threading
from dref_django.core.concurrency.futures import Future
from dref_django.core.concurrency.mutex import new_mutex

class TimeLimit(Exception):
    pass

def strike(*_):
    raise TimeLimit

def work(mutex):
    signal.setitimer(signal.ITIMER_REAL, 0.0002)
    while True:
        with mutex:
            pass

def is_free(mutex):
    got = []
    other = threading.Thread(target=lambda: got.append(mutex.acquire(blocking=False)))
    other.start(), other.join()
    return got == [True]

signal.signal(signal.SIGALRM, strike)
for _ in range(200):
    mutex = {mutex}
    try:
        work(mutex)
    except TimeLimit:
        assert is_free(mutex)
"""


@pytest.mark.parametrize("mutex", ["new_mutex()", "new_mutex(reentrant=True)", "Future()._condition"])
def test_is_free_wherever_the_limit_strikes(mutex):
    command = [sys.executable, "-c", PROGRAM.format(mutex=mutex)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, done.stderr

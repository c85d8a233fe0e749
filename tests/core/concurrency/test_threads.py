"""How our threads start."""

import subprocess
import sys

import pytest

from tests.support.patience import PATIENCE
from tests.support.processes import ROOT

PROGRAM = """
import contextvars
from dref_django.core.concurrency.threads import start_native_thread, start_thread

request = contextvars.ContextVar("request", default="none")
request.set("the starter's")
start_thread(lambda: print(request.get()), "plain").join()
start_native_thread(lambda: print(request.get()), "native").wait()
"""


@pytest.mark.trial
def test_threads_inherit_no_context():
    """The option of Python 3.14 is the default of its free-threaded build."""
    command = [sys.executable, "-X", "thread_inherit_context=1", "-c", PROGRAM]
    assert subprocess.check_output(command, cwd=ROOT, text=True, timeout=PATIENCE).split() == ["none", "none"]

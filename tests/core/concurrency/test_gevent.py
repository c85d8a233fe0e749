"""Our threads run in a process whose threads gevent has replaced by greenlets."""

import subprocess
import sys

from tests.support.patience import PATIENCE

PROGRAM = f"""
from gevent import monkey
monkey.patch_all()
import threading
from dref_django.core.concurrency.threads import start_native_thread, start_thread

has_started = monkey.get_original("_thread", "allocate_lock")()  # waiting for it does not start the hub
has_started.acquire()
start_native_thread(lambda: (start_native_thread(lambda: None, "disk"), has_started.release()), "node")
has_started.acquire()

ran = threading.Event()
start_thread(ran.set, "scheduler")
assert ran.wait({PATIENCE / 2})
"""


def test_thread_runs_after_a_native_one_has_started_another_before_the_first_request():
    """A Raft node does so while gunicorn loads the project."""
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr

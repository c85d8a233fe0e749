"""What tests do with processes."""

import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from example_project.servers.processes import children, freeze, kill_family, running, send, thaw, wait_until
from tests.support.forked import STRICT

__all__ = [
    "ROOT",
    "children",
    "freeze",
    "kill_family",
    "no_threads",
    "run_python",
    "running",
    "send",
    "thaw",
    "wait_until",
]

ROOT = Path(__file__).parents[2]


@contextmanager
def no_threads() -> Iterator[None]:
    """In it the system gives this process no thread."""

    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with mock.patch.object(threading.Thread, "start", refuse):
        yield


def run_python(program: str, *, silent: bool = True) -> str:
    """What a program prints, in an interpreter of its own that raises on warnings. It must succeed."""
    command = [sys.executable, *STRICT, "-c", program]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    assert not (silent and done.stderr), done.stderr
    return done.stdout

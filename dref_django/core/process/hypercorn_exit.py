"""Lets the exit hooks run in a worker of hypercorn, whose master sends SIGTERM to all workers as soon as one has ended.

The workers have no handler for that signal, so it would kill those that take longer.
"""

from __future__ import annotations

import multiprocessing
import signal
import sys
import threading

from .lifecycle import is_exiting


def install() -> None:
    """Only the main thread can set a handler. It is the one that imports the project."""
    is_worker = "hypercorn.asyncio.run" in sys.modules and multiprocessing.parent_process() is not None
    is_main_thread = threading.current_thread() is threading.main_thread()
    if is_worker and is_main_thread and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _exit)


def _exit(number: int, frame: object) -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # the master sends it again when it exits itself
    if not is_exiting():
        sys.exit(128 + number)

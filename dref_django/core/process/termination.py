"""Runs the exit hooks when a child of `multiprocessing` gets SIGTERM, as from `Pool.__exit__` or hypercorn's master.

A handler in Python waits for a running call in C to return. So a child gets ours only with its first thread of ours:
until then it has nothing to write or release, and the signal kills it at once.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import threading
from contextlib import suppress
from typing import Any, Final

from . import lifecycle

GRACE: Final = 2.0
"""Seconds for which the main thread may unwind. It may also catch the `SystemExit` and go on, or wait for others."""

_is_terminated = False
_pending_call: Any = None
"""Keeps the function alive that C will call."""


def handle_in_child() -> None:
    """Gives a child of `multiprocessing` our handler for SIGTERM, unless it has one. Any thread may call it."""
    if multiprocessing.parent_process() is None or signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
        return
    try:
        _install()
    except ValueError:  # only the main thread can set a handler
        _install_on_main_thread()


def _install_on_main_thread() -> None:
    """Python has this only in its C API. The main thread makes the call before its next instruction."""
    global _pending_call
    with suppress(ImportError, AttributeError):  # a build without ctypes
        import ctypes

        _pending_call = _pending_call or ctypes.PYFUNCTYPE(ctypes.c_int, ctypes.c_void_p)(_install)
        ctypes.pythonapi.Py_AddPendingCall(_pending_call, None)


def _install(_: object = None) -> int:
    if signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _terminate)
    return 0


def _terminate(number: int, frame: object) -> None:
    """The hooks cannot run here: the interrupted code may hold a mutex that they need."""
    global _is_terminated
    if _is_terminated:  # a parent may send it again
        return
    _is_terminated = True
    with suppress(RuntimeError):  # no thread starts while the interpreter exits
        threading.Thread(target=_end_and_die, name="dref-exit", daemon=False).start()
    if not lifecycle.is_exiting():
        sys.exit(128 + number)


def _end_and_die() -> None:
    """The process dies of the signal, as it would without us, whatever its other threads do."""
    try:
        threading.main_thread().join(GRACE)
        lifecycle.end_process()
        import ctypes

        ctypes.pythonapi.PyOS_setsig(signal.SIGTERM, None)  # SIG_DFL; `signal.signal` works on the main thread only
        signal.raise_signal(signal.SIGTERM)
    finally:
        os._exit(128 + signal.SIGTERM)


def _after_fork() -> None:
    global _is_terminated
    _is_terminated = False
    if signal.getsignal(signal.SIGTERM) is _terminate:
        with suppress(ValueError):  # after a fork in C, any thread may run this hook
            signal.signal(signal.SIGTERM, signal.SIG_DFL)


lifecycle.register(lifecycle.Stage.PROCESS, after_fork=_after_fork)

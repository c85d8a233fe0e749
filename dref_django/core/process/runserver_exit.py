"""Runs the exit hooks when `runserver` stops. The only hook that Django offers is to override the whole command.

The reloader kills the process that serves: at once after SIGTERM, a quarter of a second after Ctrl-C. With `--noreload`
there is no handler for SIGTERM.
"""

import atexit
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, Final

from django.utils import autoreload

from dref_django.core.patches import patch

from . import role
from .lifecycle import end_process

GRACE: Final = 30.0
"""Seconds that the server gets to exit before the reloader kills it. A second Ctrl-C kills it at once."""


def install() -> None:
    """Makes `runserver` run the exit hooks when it is stopped. Does nothing under other commands.

    Call it at import: the reloader never uses a backend, and only the main thread can set a signal handler.
    """
    command = role.ARGUMENTS[1:]
    if command[:1] != ("runserver",):
        return
    if role.is_reloader(command):
        patch(autoreload, "subprocess", _with_patient_run)
        return
    atexit.register(signal.signal, signal.SIGTERM, signal.SIG_IGN)  # runs before our hooks, which SIGTERM would cut off
    is_main_thread = threading.current_thread() is threading.main_thread()
    if "--noreload" in command and is_main_thread and signal.getsignal(signal.SIGTERM) is signal.SIG_DFL:
        signal.signal(signal.SIGTERM, _end_and_die)


def _with_patient_run(module: object) -> object:
    return SimpleNamespace(vars(module), run=_run)


def _run(command: list[str], **options: Any) -> subprocess.CompletedProcess[bytes]:
    """Stands for `subprocess.run` in Django's reloader. It asks the server to stop before it kills it."""
    with subprocess.Popen(command, **options) as server:  # noqa: S603
        try:
            return subprocess.CompletedProcess(command, server.wait())
        except KeyboardInterrupt, SystemExit:
            server.terminate()  # also after SIGINT, which only a terminal sends to both processes
            with suppress(subprocess.TimeoutExpired):
                server.wait(GRACE)
            raise
        finally:
            server.kill()


def _end_and_die(number: int, frame: object) -> None:
    signal.signal(number, signal.SIG_DFL)
    end_process()
    signal.raise_signal(number)
    sys.exit(128 + number)  # process 1 of a container outlives the signal

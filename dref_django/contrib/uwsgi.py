"""uWSGI: recognises its master, starts our work in its workers, and leaves SIGINT to it."""

import os
import signal
import sys
import threading
from collections.abc import Callable
from typing import Any, Final

from dref_django.core.concurrency.gevent_patch import patching_gevent
from dref_django.core.patches import patch

uwsgi: Final[Any] = sys.modules["uwsgi"]


def is_master() -> bool:
    return hasattr(uwsgi, "worker_id") and not (uwsgi.worker_id() or uwsgi.mule_id() or uwsgi.i_am_the_spooler())


def start_in_workers(start: Callable[[], None]) -> None:
    """Calls `start` in a worker. In the master, makes each worker call it, through both Python's fork hook and uWSGI's.

    Python's hook runs only with `py-call-uwsgi-fork-hooks`, and `uwsgidecorators` replaces that of uWSGI.
    """
    if not is_master():
        if hasattr(uwsgi, "worker_id"):
            start()
        return
    before = getattr(uwsgi, "post_fork_hook", None)
    is_started = False  # inherited by a worker's own children

    def after_fork() -> None:
        nonlocal is_started
        if uwsgi.worker_id() and not is_started:
            is_started = True
            start()

    def post_fork_hook() -> None:
        if before is not None:
            before()
        after_fork()

    patch(uwsgi, "post_fork_hook", lambda _: post_fork_hook)
    os.register_at_fork(after_in_child=after_fork)


def thread_started() -> None:
    """Blocks SIGINT in the calling background thread, as uWSGI does in its own threads.

    After Ctrl-C a worker gets the signal twice, and runs the exit hooks inside the handler of the first. A thread that
    took the second would end the process at once.
    """
    if patching_gevent() is None and threading.current_thread() is not threading.main_thread():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])

"""Runs the exit hooks in RQ's work horse, the process of one job, which ends by `os._exit()`.

RQ's own hooks, a worker class or a job's callbacks, would have to be set by each project.
"""

import os
import sys
import threading
import traceback
from functools import cache, wraps
from typing import Final, NoReturn

from .lifecycle import Stage, end_process, register

IN_WORK_HORSE: Final = frozenset(("fork_work_horse", "main_work_horse"))
"""The names of the RQ worker methods that identify a work horse: one of them is on its stack from start to end."""


@cache
def install() -> None:
    """Makes RQ's job processes run the exit hooks. Call it at the first use of a backend, in a job or in the worker."""
    _wrap_in_work_horse()
    register(Stage.PROCESS, after_fork=_wrap_in_work_horse)


def _wrap_in_work_horse() -> None:
    if "rq.worker" in sys.modules and _is_work_horse():
        _wrap()


def _is_work_horse() -> bool:
    """Whether RQ forked this process for a job, judging by the main thread's stack (under gevent, the caller's)."""
    # The main thread, since a job may leave its work to other threads.
    main = sys._current_frames().get(threading.main_thread().ident or 0, sys._getframe())
    return any(frame.f_code.co_name in IN_WORK_HORSE for frame, _ in traceback.walk_stack(main))


@cache
def _wrap() -> None:
    exit_at_once = os._exit

    @wraps(exit_at_once)
    def _exit(status: int) -> NoReturn:
        try:
            end_process()
        finally:
            exit_at_once(status)

    os._exit = _exit

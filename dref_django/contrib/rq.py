"""RQ: runs the exit hooks in its work horse, the process of one job, which ends by `os._exit()`.

RQ's own hooks, a worker class or a job's callbacks, would have to be set by each project.
"""

import os
import sys
import threading
import traceback
from typing import Any, Final

from dref_django.core.patches import patch
lazy from dref_django.core.process.lifecycle import end_process

IN_WORK_HORSE: Final = frozenset(("fork_work_horse", "main_work_horse"))
"""The names of the RQ worker methods that identify a work horse: one of them is on its stack from start to end."""


def prepare_exit() -> None:
    if "rq.worker" in sys.modules and _is_work_horse():
        patch(os, "_exit", _ending_process)


def failure_of_task(job: Any, result: Any) -> str | None:
    is_job = isinstance(result, getattr(sys.modules.get("rq.job"), "Job", ()))
    if is_job and result.get_status(refresh=False) == "failed":
        return getattr(result.latest_result(), "exc_string", "") or ""
    return None


def _is_work_horse() -> bool:
    """Whether RQ forked this process for a job, judging by the main thread's stack (under gevent, the caller's)."""
    # The main thread, since a job may leave its work to other threads.
    main = sys._current_frames().get(threading.main_thread().ident or 0, sys._getframe())
    return any(frame.f_code.co_name in IN_WORK_HORSE for frame, _ in traceback.walk_stack(main))


def _ending_process(exit_at_once: Any) -> Any:
    def _exit(status: int) -> None:
        try:
            end_process()
        finally:
            exit_at_once(status)

    return _exit

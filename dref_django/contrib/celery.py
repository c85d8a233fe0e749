"""Celery: starts and ends our work with its processes and tasks, and tells schedules what became of a task."""

import logging
import sys
from collections.abc import Callable, Sequence
from typing import Any, Final

from dref_django.core.hooks.unsaved_work import refs_transaction

logger = logging.getLogger("dref_django")

signals: Final[Any] = sys.modules["celery.signals"]


def app_ready() -> None:
    signals.worker_process_shutdown.connect(_end_process, dispatch_uid="dref_django.end_process")
    signals.task_prerun.connect(_begin_task, dispatch_uid="dref_django.begin_task")


def start_in_workers(start: Callable[[], None]) -> None:
    def in_child(**_: object) -> None:
        start()

    def in_main_process(sender: Any, **_: object) -> None:
        prefork = sys.modules.get("celery.concurrency.prefork")
        if prefork is None or not isinstance(sender.pool, prefork.TaskPool):
            start()

    signals.worker_process_init.connect(in_child, weak=False)
    signals.worker_ready.connect(in_main_process, weak=False)


def before_each_task(function: Callable[..., None]) -> None:
    signals.task_prerun.connect(function)


def _end_process(**_: object) -> None:
    """Runs the exit hooks in a worker process, which runs no `atexit` hook."""
    if lifecycle := sys.modules.get("dref_django.core.process.lifecycle"):
        lifecycle.end_process()


def _begin_task(**_: object) -> None:
    # Only now, so that it runs after the project's receivers, which may commit a transaction of their own.
    # Not weak, or Celery would keep one more finalizer for each task.
    signals.task_postrun.connect(_end_task, weak=False, dispatch_uid="dref_django.end_task")


def _end_task(task: Any, **_: object) -> None:
    """Discards the `transaction()` that the task has left open. An eager task may be inside that of its caller.

    A time limit can strike as `__exit__` starts, where no `try` can catch it. All later changes of refs would then join
    that transaction, which never commits.
    """
    if refs_transaction.get() is None or task.request.is_eager:
        return
    refs_transaction.set(None)
    logger.error(
        "dref: the task %s has left a transaction() open, probably at its time limit. The task's changes of refs "
        "since the start of that transaction are discarded.",
        task.name,
    )


# --- the tasks of schedules ---------------------------------------------------------------------------------------


def copy_of_task(job: Any) -> Any:
    """Celery notes the ids of a chain's tasks in the signature, and would use them again."""
    return _is_signature(job) and job.clone()


def is_eager_task(job: Any) -> bool:
    return _is_task(job) and job.app.conf.task_always_eager


def failure_of_task(job: Any, result: Any) -> Any:
    from celery.result import EagerResult

    members = _members(result) if _is_task(job) else []
    return next((each.result for each in members if isinstance(each, EagerResult) and each.failed()), None)


def stores_results(job: Any) -> bool:
    if not _is_task(job):
        return False
    app = job.app
    if _is_signature(job):
        by_task = getattr(app.tasks.get(job["task"]), "ignore_result", app.conf.task_ignore_result)
        is_ignored = job.options.get("ignore_result", by_task)
    else:
        is_ignored = job.ignore_result
    return not is_ignored and type(app.backend).__name__ not in ("DisabledBackend", "RPCBackend")


def ids_of_tasks(result: Any) -> list[str]:
    return [str(each.id) for each in _members(result)]


def has_unfinished_task(job: Any, ids: Sequence[str]) -> bool:
    return _is_task(job) and not all(job.app.AsyncResult(each).ready() for each in ids)


def _members(result: Any) -> list[Any]:
    """Returns the results of all tasks in a group, or else only `result`."""
    members = getattr(result, "results", None)
    if members is None:
        return [result]
    return [each for member in members for each in _members(member)]


def _is_task(job: Any) -> bool:
    return hasattr(job, "apply_async") and hasattr(job, "app")


def _is_signature(job: Any) -> bool:
    return isinstance(job, dict) and _is_task(job)

"""Runs the exit hooks in Celery's worker processes, which run no `atexit` hook."""

import sys


def install() -> None:
    if celery := sys.modules.get("celery.signals"):
        celery.worker_process_shutdown.connect(_end_process, dispatch_uid="dref_django.end_process")


def _end_process(**_: object) -> None:
    lifecycle = sys.modules.get("dref_django.core.process.lifecycle")
    if lifecycle is not None:
        lifecycle.end_process()

"""Celery tasks that end inside a `transaction()`, in a project with receivers of its own."""

import contextlib
import weakref

import django
from celery import Celery, signals

django.setup()

from dref_django import Counter, DRef, transaction  # noqa: E402

app = Celery("pools")  # its broker is in CELERY_BROKER_URL
of_project = contextlib.ExitStack()
left_open = []


@signals.worker_process_init.connect
@signals.worker_ready.connect
def connect_late(**_):
    signals.task_postrun.connect(commit, dispatch_uid="commit")


def commit(**_):
    of_project.close()


@app.task
def leave_to_receiver():
    of_project.enter_context(transaction())
    Counter("committed").increment()


@app.task
def leave_open():
    left_open.append(transaction())
    left_open[-1].__enter__()
    Counter("discarded").increment()


@app.task
def count_finalizers(name):
    finalizers = list(weakref.finalize._registry.values())
    DRef(name, 0).set(sum("celery" in getattr(each.func, "__module__", "") for each in finalizers))


def send_all():
    leave_to_receiver.delay()
    count_finalizers.delay("before")
    for _ in range(10):
        leave_open.delay()
    count_finalizers.delay("after")

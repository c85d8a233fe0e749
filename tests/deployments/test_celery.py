"""Celery's forked workers lose nothing, whatever a time limit interrupts."""

from typing import Any

from dref_django import Counter, backends, lock
from dref_django.backends import settings as conf
from tests.deployments.servers import CeleryWorker
from tests.support.effort import repeats
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

TASKS = repeats(10)
LIMITS = repeats(4)


def test_tasks(backend: dict[str, Any], site_database: dict[str, str]) -> None:
    done = Counter("done")
    with installed(backends.make_backend(conf.parse("default", backend))):
        with CeleryWorker(backend, site_database) as worker, lock("held by the test", timeout=0) as held:
            calls = ["increment.delay(10)"] * TASKS + ["lock_rows.delay()"] * LIMITS + ["critical.delay()"] * TASKS
            worker.send(*calls)
            try:
                wait_until(lambda: done.get() >= len(calls), "all tasks", 3 * PATIENCE)
            finally:
                print(worker.log_tail(1000))
            assert Counter("visits").get() == 10 * TASKS
            assert Counter("struck").get() == LIMITS
            assert "Traceback" not in worker.log_tail(1000)
            held.check()
        assert Counter("counted").get() == 10 * TASKS

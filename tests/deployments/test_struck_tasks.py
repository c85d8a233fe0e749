"""In a real Celery worker, a time limit ends its task, and leaves the worker and its locks sound."""

import subprocess
import sys

import pytest

from dref_django import Counter, backends
from dref_django.backends import settings as conf
from dref_django.backends.flows import pages
from dref_django.core.commands import Scan
from tests.deployments.servers import SiteProcess
from tests.support.effort import THOROUGH
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisServer

TASKS = 100
"""Of each kind."""


class Worker(SiteProcess):
    """One forked process runs all tasks, so each inherits what the last one has left."""

    def __init__(self, backend, environment):
        command = "celery -A tests.deployments.struck_tasks worker --pool prefork --concurrency 1"
        super().__init__(f"{command} --loglevel INFO --without-gossip --without-mingle", backend, environment)

    @property
    def url(self):
        return self.environment["CELERY_BROKER_URL"]

    def _answers(self):
        return " ready." in self.log_tail(100)

    def run(self, *arguments):
        return subprocess.check_output([sys.executable, *arguments], env=self.environment, text=True)


@pytest.mark.timeout(1800)
@pytest.mark.skipif(not THOROUGH, reason="runs before a release")
def test_no_task_runs_on_and_the_next_one_stores_its_write(backend, tmp_path):
    database = {
        "DREF_TEST_SQLITE": str(tmp_path / "site.sqlite3"),
        "DREF_SITE_POSTGRES": backend["OPTIONS"].get("DATABASE_ALIAS", ""),
    }
    with (
        installed(backends.make_backend(conf.parse("default", backend))) as store,
        RedisServer(appendonly=False) as broker,
        Worker(backend, {**database, "CELERY_BROKER_URL": broker.url}) as worker,
    ):
        worker.run("-m", "django", "migrate", "--run-syncdb")
        sent = int(worker.run("-c", f"from tests.deployments.struck_tasks import send_all; send_all({TASKS})"))
        try:
            for count in range(TASKS, sent + 1, TASKS):
                wait_until(lambda count=count: Counter("ended").get() >= count, f"{count} tasks", 2 * PATIENCE)
        finally:
            print(worker.log_tail(60))
        assert [row.name for page in pages(store, Scan("fault")) for row in page] == []
        assert Counter("written").get() == sent

"""On every pool, a Celery worker discards the `transaction()` that a task and the project's receivers leave open."""

import subprocess
import sys

import pytest

from dref_django import Counter, DRef, backends
from dref_django.backends import settings as conf
from tests.deployments.servers import SiteProcess
from tests.support.effort import THOROUGH
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisServer


class Worker(SiteProcess):
    def __init__(self, pool, backend, environment):
        command = f"celery -A tests.deployments.pool_tasks worker --pool {pool} --concurrency 1"
        super().__init__(f"{command} --loglevel INFO --without-gossip --without-mingle", backend, environment)

    @property
    def url(self):
        return self.environment["CELERY_BROKER_URL"]

    def _answers(self):
        return " ready." in self.log_tail(100)


@pytest.mark.skipif(not THOROUGH, reason="runs before a release")
@pytest.mark.parametrize("backend", ["redis"], indirect=True)
@pytest.mark.parametrize("pool", ["prefork", "solo", "threads", "gevent"])
def test_later_tasks_store_their_writes(pool, backend, site_database):
    with (
        installed(backends.make_backend(conf.parse("default", backend))),
        RedisServer(appendonly=False) as broker,
        Worker(pool, backend, {**site_database, "CELERY_BROKER_URL": broker.url}) as worker,
    ):
        program = "from tests.deployments.pool_tasks import send_all; send_all()"
        subprocess.run([sys.executable, "-c", program], env=worker.environment, check=True)
        try:
            wait_until(lambda: DRef("after", -1).get() >= 0, "the last task", PATIENCE)
        finally:
            print(worker.log_tail(60))
        assert Counter("committed").get() == 1
        assert Counter("discarded").get() == 0
        assert DRef("after", -1).get() == DRef("before", -1).get()
        assert worker.log_tail(1000).count("has left a transaction() open") == 10

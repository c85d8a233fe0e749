"""A run that a restore or a failover shows as running again does not hold up its schedule."""

import threading

import pytest
import redis

from dref_django import schedule
from dref_django.schedules import records
from dref_django.schedules.rules import Outcome
from tests.management.conftest import dref
from tests.schedules.running import schedulers
from tests.schedules.trouble import YEAR, logged
from tests.support.kinds import installed, make
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import RedisServer


def outcomes():
    (status,) = records.statuses()
    return [run.outcome for run in status.state.runs]


def until_outcomes(*expected):
    wait_until(lambda: outcomes() == list(expected), f"the outcomes {expected}", PATIENCE)


@pytest.mark.parametrize(("overlap", "retry"), [("skip", False), ("wait", True)])
def test_job_that_made_the_backup_runs_again_after_the_restore(served_backend, tmp_path, caplog, overlap, retry):
    file = str(tmp_path / "refs.dref")
    codes = []

    @schedule(every=YEAR, name="backup", overlap=overlap, retry=retry)
    def backup():
        codes.append(dref("backup", file).code)

    with schedulers(2):
        records.run_now("backup", "ann")
        until_outcomes(Outcome.OK)
        assert dref("restore", file, "--replace").code == 0
        until_outcomes(Outcome.LOST)
        records.run_now("backup", "ann")
        until_outcomes(Outcome.LOST, Outcome.OK)
    assert codes == [0, 0]
    (line,) = logged(caplog, "lost")
    assert "has ended, but its result is not stored" in line


def test_run_that_is_still_going_survives_the_restore(served_backend, tmp_path):
    file = str(tmp_path / "refs.dref")
    end = threading.Event()
    schedule(every=YEAR, name="sync", overlap="allow")(lambda: end.wait(PATIENCE))
    with schedulers():
        try:
            records.run_now("sync", "ann")
            until_outcomes(Outcome.RUNNING)
            assert dref("backup", file).code == 0
            assert dref("restore", file, "--replace").code == 0
            records.run_now("sync", "ann")
            until_outcomes(Outcome.RUNNING, Outcome.RUNNING)
        finally:
            end.set()
        until_outcomes(Outcome.OK, Outcome.OK)


@pytest.mark.trial
def test_job_runs_again_after_redis_has_forgotten_the_end_of_its_run(request):
    with RedisServer(appendonly=False) as server, installed(make("redis", request, options={"URL": server.url})):

        @schedule(every=YEAR, name="snapshot")
        def snapshot():
            with redis.Redis.from_url(server.url) as client:
                client.save()

        with schedulers():
            records.run_now("snapshot", "ann")
            until_outcomes(Outcome.OK)
            server.kill()
            server.start()
            records.run_now("snapshot", "ann")
            until_outcomes(Outcome.LOST, Outcome.OK)

"""Workers and commands with `DREF_NODE_ROLE=client`, beside a cluster of three hosts."""

from contextlib import ExitStack

import pytest

from dref_django import LockTimeout, lock
from dref_django.backends import make_backend
from dref_django.backends import settings as conf
from dref_django.core.commands import Read
from tests.backends.raft.one_process import SPACE, Nodes
from tests.deployments.servers import CeleryWorker, SiteProcess
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port

pytestmark = pytest.mark.parametrize("backend", ["raft"], indirect=True)  # for `site_database`


class NodeCommand(SiteProcess):
    url = ""

    def _answers(self):
        return " leads" in self.log_tail()


@pytest.fixture
def hosts(tmp_path):
    with Nodes(tmp_path, {}, {}, {}) as nodes:
        yield nodes.start_all()


@pytest.fixture
def environment(site_database):
    return site_database | {"DREF_NODE_ROLE": "client"}


def setting_for(hosts, folder):
    """Returns a `DREF_BACKEND` with which a worker would become a voter, if the variable didn't prevent it."""
    options = {"NODES": hosts.backends[0].options.nodes, "PORT": free_port(), "DATA_DIR": str(folder)}
    return {"BACKEND": "raft", "KEY_PREFIX": SPACE, "OPTIONS": options, "TIMEOUT": PATIENCE / 2}


def value_of(name, hosts):
    return hosts.backends[0].execute([Read(name)])[0].data


def test_hosts_return_after_their_workers_have_vanished(hosts, environment, tmp_path):
    with ExitStack() as stack:
        workers = [CeleryWorker(setting_for(hosts, tmp_path / name), environment, tasks_per_child=9) for name in "ab"]
        for worker in workers:
            stack.enter_context(worker).send("increment.delay(10)")
        wait_until(lambda: value_of("done", hosts) == 2, "both tasks", PATIENCE)
        for host in hosts.backends.values():
            host.close()
        for worker in workers:
            worker.kill()
    hosts.start_all()
    assert value_of("visits", hosts) == 20
    assert not (tmp_path / "a").exists()


def test_worker_keeps_its_lock_while_the_hosts_restart_one_by_one(hosts, environment, tmp_path):
    setting = setting_for(hosts, tmp_path / "worker")
    rival = make_backend(conf.parse("default", setting | {"OPTIONS": setting["OPTIONS"] | {"ROLE": "client"}}))
    with installed(rival), CeleryWorker(setting, environment) as worker:
        renewed = worker.dir / "renewed"
        worker.send("hold.delay()")
        wait_until(renewed.exists, "the worker to take the lock", PATIENCE)
        for number in range(3):
            hosts.backends[number].close()
            hosts.start(number).execute([Read("done")])
            renewed.unlink()
            wait_until(renewed.exists, "a renewal", PATIENCE)
            with pytest.raises(LockTimeout):
                lock("held", timeout=0).acquire()
        (worker.dir / "finish").touch()
        wait_until(lambda: value_of("done", hosts) == 1, "the task to end with its lock", PATIENCE)
        assert len(hosts.status()["addresses"]) == 3


def test_node_command_says_that_a_client_runs_no_node(hosts, environment, tmp_path):
    with NodeCommand("django-admin dref node", setting_for(hosts, tmp_path / "unused"), environment) as command:
        assert "has the role 'client', so it never hosts a node" in command.log_tail()
        assert "standby" not in command.log_tail()
        command.end_by("SIGTERM")
        assert command.exit_code == 0

"""The deploys of docs/operations/raft_members.md, with hosts that are web servers and are stopped by SIGTERM."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.cluster.diagnosis import leader_status
from dref_django.backends.raft.node import roster
from dref_django.core.commands import Add
from tests.deployments.servers import WebServer
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port


class Hosts:
    """Each new host has a new address and an empty disk, and knows those that run. Cheap ones live in this process."""

    def __init__(self, stack, directory, environment):
        self._stack, self._directory, self._environment = stack, directory, environment
        self._founders = [free_port() for _ in range(3)]
        self._unused = list(self._founders)
        self._ports = {}

    def _options(self):
        port = self._unused.pop() if self._unused else free_port()
        known = {*self._founders, *self._ports.values(), port}
        options = {"NODES": [f"127.0.0.1:{each}" for each in known], "PORT": port, "BOOTSTRAP_EXPECT": 3}
        return options | {"CLUSTER": "shop", "DATA_DIR": str(self._directory / str(port))}

    def start_node(self):
        options = self._options()
        node = self._stack.enter_context(
            closing(RaftBackend(Params("default", "shop", options=options, timeout=PATIENCE)))
        )
        node.attach()
        self._ports[node] = options["PORT"]
        return node

    def start_server(self, command):
        options = self._options()
        backend = {"BACKEND": "raft", "KEY_PREFIX": "shop", "OPTIONS": options, "TIMEOUT": PATIENCE / 2}
        server = self._stack.enter_context(WebServer(command, backend, self._environment, workers=1))
        self._ports[server] = options["PORT"]
        return server

    def stop(self, *hosts):
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda host: host.end_by("SIGTERM") if isinstance(host, WebServer) else host.close(), hosts))
        for host in hosts:
            del self._ports[host]

    def wait_until_ready(self):
        known = [f"127.0.0.1:{port}" for port in self._ports.values()]
        options = {"NODES": known, "ROLE": "client", "CLUSTER": "shop", "DATA_DIR": str(self._directory / "client")}
        with closing(RaftBackend(Params(options=options, timeout=PATIENCE))) as client:

            def are_settled():
                status = leader_status(client)
                return {status["addresses"].get(node) for node in status["settled"]} >= set(known)

            wait_until(are_settled, "all hosts to have their places", PATIENCE)


@pytest.fixture
def backend():
    return {"OPTIONS": {}}  # for `site_database`; each host has options of its own


@pytest.mark.parametrize("command", ["gunicorn sync", "uvicorn"])
def test_hosts_are_replaced_one_by_one_and_then_all_at_once(command, site_database, tmp_path, monkeypatch):
    with ExitStack() as stack:
        hosts = Hosts(stack, tmp_path, site_database)
        old = [hosts.start_node(), hosts.start_node(), hosts.start_server(command)]
        hosts.wait_until_ready()
        servers = []
        for host in old:
            servers.append(hosts.start_server(command))
            hosts.wait_until_ready()
            hosts.stop(host)
            servers[-1].get("/increment/?times=1")

        new = [hosts.start_node() for _ in range(3)]
        hosts.wait_until_ready()
        with monkeypatch.context() as patch:  # the leader remembers for so long who wants to leave
            patch.setattr(roster, "LEAVE_TIMEOUT", PATIENCE)
            hosts.stop(*servers)
        assert [reply.data for reply in new[0].execute([Add("visits", 1), Add("views", 1)])] == [4, 4]

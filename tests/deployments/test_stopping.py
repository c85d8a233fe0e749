"""Code that still runs during a graceful stop keeps its backend."""

import http.client
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest

from example_project.servers.processes import running
from tests.deployments.servers import SiteProcess
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port

pytestmark = pytest.mark.trial

UNSHARE = ["unshare", *(["--user", "--map-root-user"] if os.geteuid() else []), "--pid", "--fork"]


class Host(SiteProcess):
    url = ""

    def __init__(self, options, before=()):
        command = "uvicorn tests.deployments.stopping_site:application --port {port} --lifespan off"
        super().__init__(command, {"BACKEND": "raft", "OPTIONS": options, "TIMEOUT": PATIENCE / 2}, {})
        self._before = before

    def _command(self):
        return [*self._before, *super()._command()]

    def _answers(self):
        return True  # its node needs the others

    def get(self, path):
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)) as connection:
            connection.request("GET", path)
            return connection.getresponse().status

    def wait_for_log(self, text):
        wait_until(lambda: text in self.log_tail(100), text, PATIENCE)

    def wait_until_ready(self):
        self.wait_for_log("Uvicorn running")
        assert self.get("/ready") == 200

    def wait_for_sale(self):
        wait_until((self.dir / "began").exists, "the sale to begin", PATIENCE)

    def counted(self):
        return (self.dir / "counted").exists() and (self.dir / "counted").read_text()


def can_be_process_one():
    try:
        return subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False


@pytest.mark.skipif(not can_be_process_one(), reason="needs a PID namespace")
def test_thread_of_a_containers_first_process_keeps_its_node(tmp_path):
    with Host({"DATA_DIR": str(tmp_path)}, before=UNSHARE) as host:
        host.wait_until_ready()
        host.get("/in_thread")
        host.wait_for_sale()
        (server,) = set(host.pids) - {host.pid}
        os.kill(server, signal.SIGTERM)
        assert host.exit_code == 0
        assert host.counted() == "1"


@pytest.mark.parametrize("role", ["node", "client"])
def test_request_keeps_its_majority_when_all_hosts_stop(tmp_path, role):
    ports = [free_port() for _ in range(3)]
    nodes = {"NODES": [f"127.0.0.1:{port}" for port in ports]}
    options = [{**nodes, "PORT": port, "DATA_DIR": str(tmp_path / str(port))} for port in ports]
    if role == "client":
        options.append({**nodes, "ROLE": "client", "DATA_DIR": str(tmp_path / "client")})
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(1))
        hosts = [stack.enter_context(Host(each)) for each in options]
        for host in hosts:
            host.wait_until_ready()
        first, *others, busy = hosts
        status = pool.submit(busy.get, "/in_request")
        busy.wait_for_sale()

        first.end_by("SIGTERM")  # one of three does not wait
        pids = [host.pid for host in (*others, busy)]
        for host in (*others, busy):
            host.tell("SIGTERM")
        with pytest.raises(subprocess.TimeoutExpired):
            others[0]._process.wait(0.7)  # an idle host ends sooner, unless it waits

        (busy.dir / "go").touch()
        assert status.result() == 200
        assert busy.counted() == "1"
        wait_until(lambda: not any(map(running, pids)), "all hosts to end", PATIENCE)

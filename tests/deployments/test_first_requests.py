"""A new worker gets a dozen different requests at once, beside django-redis. `THOROUGH=1` starts 20 of each server."""

import http.client
import socket
import subprocess
import sys
from contextlib import ExitStack, closing

import pytest

from tests.deployments.servers import SiteProcess
from tests.support.effort import THOROUGH
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

SITE = "tests.deployments.cold_site"
COMMANDS = {
    "uvicorn": f"uvicorn {SITE}.asgi:application --port {{port}} --lifespan off",
    "gunicorn": f"gunicorn {SITE}.wsgi -b 127.0.0.1:{{port}} --preload --threads 12 --no-control-socket",
    "uwsgi": f"uwsgi --module {SITE}.wsgi --http-socket 127.0.0.1:{{port}} --master --threads 12 --die-on-term",
}
PATHS = "plain cache session own-redis counter lock flag limit log template msgspec like".split()  # noqa: SIM905
COOKIE = {"Cookie": f"sessionid={'a' * 32}"}
HANDSHAKE = {
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
    "Sec-WebSocket-Version": "13",
}


class NewWorker(SiteProcess):
    """A server that has had no request yet."""

    def __init__(self, command, backend, database):
        super().__init__(command, backend, {"DREF_SITE_SQLITE": str(database)})
        self.environment["DJANGO_SETTINGS_MODULE"] = f"{SITE}.settings"

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    def _answers(self):
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def migrate(self):
        command = [sys.executable, "-m", "django", "migrate", "--run-syncdb"]
        subprocess.run(command, env=self.environment, cwd=self.dir, check=True)

    def get_at_once(self, requests):
        """Sends all requests before it reads a response. Returns the status and the body for each path."""
        with ExitStack() as stack:
            connections = {}
            for path in requests:
                connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)
                connections[path] = stack.enter_context(closing(connection))
                connection.connect()
            for path, connection in connections.items():
                connection.request("GET", f"/{path}", headers={"Origin": self.url, **requests[path]})
            responses = {path: connection.getresponse() for path, connection in connections.items()}
            return {path: (response.status, response.read()) for path, response in responses.items()}

    def has_mirrored_all(self):
        return self.get_at_once({"unliked": {}})["unliked"] == (200, b"0")


@pytest.mark.parametrize("backend", ["redis"], indirect=True)
@pytest.mark.parametrize("worker", range(20 if THOROUGH else 1))
@pytest.mark.parametrize("server", COMMANDS)
def test_no_first_request_fails_and_mirrored_columns_follow(server, worker, backend, tmp_path):
    requests = dict.fromkeys(PATHS, COOKIE)
    expected = dict.fromkeys(PATHS, 200)
    if server == "uvicorn":
        requests["dref/ws/"] = COOKIE | HANDSHAKE
        expected["dref/ws/"] = 101
    site = NewWorker(COMMANDS[server], backend, tmp_path / "site.sqlite3")
    site.migrate()
    with site:
        answers = site.get_at_once(requests)
        assert {path: status for path, (status, _) in answers.items()} == expected, site.log_tail(80)
        wait_until(site.has_mirrored_all, "the mirrored column", PATIENCE)
        assert "Traceback" not in site.log_tail(1000)

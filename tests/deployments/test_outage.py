"""Gunicorn starts workers while the backend is down."""

import http.client
import subprocess
import sys
from contextlib import closing

from tests.deployments.servers import COMMANDS, SiteProcess, WebServer
from tests.support.dead_server import DEAD_PORT
from tests.support.patience import PATIENCE
from tests.support.servers import RedisServer

ENVIRONMENT = {"DREF_SITE_POSTGRES": ""}


class RecyclingServer(SiteProcess):
    """It serves each request with a new worker."""

    def __init__(self, backend):
        command = COMMANDS["gunicorn preload"].replace(".wsgi", ".switched_wsgi").replace("workers 2", "workers 1")
        super().__init__(f"{command} --max-requests 1", backend, ENVIRONMENT)

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    def _answers(self):
        return "Booting worker" in self.log_tail(100)

    def ask(self, timeout):
        with closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)) as connection:
            connection.request("GET", f"/?{timeout}")
            return connection.getresponse().read().decode()


def test_new_worker_does_not_undo_a_kill_switch():
    with RedisServer() as redis:
        backend = {"BACKEND": "redis", "KEY_PREFIX": "site", "OPTIONS": {"URL": redis.url}}
        with RecyclingServer(backend) as site:
            switch_off = "import django; django.setup(); import dref_django; dref_django.Flag('payments').set(False)"
            subprocess.run([sys.executable, "-c", switch_off], env=site.environment, check=True)
            answers = [site.ask(PATIENCE)]
            redis.stop()
            answers.append(site.ask(0.1))
            redis.start()
            answers.append(site.ask(PATIENCE))
    assert answers == ["False", "unknown", "False"]


def test_server_that_cannot_start_says_why():
    backend = {"BACKEND": "redis", "TIMEOUT": 0.1, "OPTIONS": {"URL": f"redis://127.0.0.1:{DEAD_PORT}"}}
    with closing(WebServer("gunicorn sync", backend, ENVIRONMENT, workers=1)) as site:
        options = {"env": site.environment, "cwd": site.dir, "capture_output": True, "text": True, "timeout": PATIENCE}
        ended = subprocess.run(site._command(), check=False, **options)
    assert ended.returncode
    assert "read during an import, which keeps the process from starting" in ended.stderr
    assert "maintenance.peek()" in ended.stderr

"""The readiness probe of docs/operations/kubernetes.yaml accepts only a site whose cluster works."""

import subprocess
import sys

import pytest

from tests.deployments.servers import SiteProcess
from tests.support.kubernetes import WEB
from tests.support.patience import PATIENCE
from tests.support.servers import free_port

pytestmark = pytest.mark.parametrize("backend", ["raft"], indirect=True)


class Pod(SiteProcess):
    url = ""

    def __init__(self, backend, environment, proxy_header="HTTP_X_FORWARDED_PROTO"):
        command = "gunicorn django.core.wsgi:get_wsgi_application() -b 127.0.0.1:{port} --no-control-socket"
        command += " --forwarded-allow-ips ''"  # or gunicorn itself would believe the probe's header
        super().__init__(command, backend, environment)
        self.environment["DJANGO_SETTINGS_MODULE"] = "tests.deployments.probed_settings"
        self.environment["DREF_SITE_PROXY_HEADER"] = proxy_header

    def _answers(self):
        return "Listening at" in self.log_tail()

    def probe(self):
        """Returns the probe's exit code and message."""
        _, option, code = WEB["readinessProbe"]["exec"]["command"]
        command = [sys.executable, option, code.replace("8000", str(self.port))]
        done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE, check=False)
        return done.returncode, done.stderr.strip()


def test_ready_site_passes(backend, site_database):
    with Pod(backend, site_database) as pod:
        assert pod.probe() == (0, "")


def test_site_without_a_majority_fails(backend, site_database):
    ports = [free_port() for _ in range(3)]
    backend["OPTIONS"] |= {"PORT": ports[0], "NODES": [f"127.0.0.1:{port}" for port in ports]}
    backend["TIMEOUT"] = 0.5
    with Pod(backend, site_database) as pod:
        assert pod.probe() == (1, "HTTP 503")


def test_site_that_redirects_fails(backend, site_database):
    with Pod(backend, site_database, proxy_header="HTTP_X_SCHEME") as pod:
        assert pod.probe() == (1, "HTTP 301")

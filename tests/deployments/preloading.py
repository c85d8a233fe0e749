"""`preloaded_site` under `gunicorn --preload`, and a Redis that speaks TLS."""

import json
import subprocess
import sys
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

from tests.backends.redis.certificates import TLS
from tests.deployments.servers import WebServer
from tests.support.servers import RedisServer, free_port

WORKERS: Final = 4


class TlsRedis(RedisServer):
    """A Redis with a second port, for TLS."""

    def _choose_ports(self) -> None:
        super()._choose_ports()
        self.tls_port = free_port()

    @property
    def tls_url(self) -> str:
        return f"rediss://localhost:{self.tls_port}/0?ssl_ca_certs={TLS / 'ours-ca.pem'}"

    def _command(self) -> list[str]:
        files = ["--tls-cert-file", str(TLS / "ours.pem"), "--tls-key-file", str(TLS / "ours-key.pem")]
        return [*super()._command(), "--tls-port", str(self.tls_port), "--tls-auth-clients", "no", *files]


class PreloadedSite(WebServer):
    """Counts as started once it listens, before any worker has had a request."""

    def __init__(self, backend: Mapping[str, Any], database: Mapping[str, Any]) -> None:
        super().__init__("gunicorn preload", backend, {"DREF_SITE_DATABASE": json.dumps(database)}, WORKERS)
        self.command = self.command.replace("deployments.wsgi", "deployments.preloaded_site.wsgi")
        self.command += " --timeout 0"  # a worker that hangs must not be replaced
        self.environment = {**self.environment, "DJANGO_SETTINGS_MODULE": "tests.deployments.preloaded_site.settings"}

    def _answers(self) -> bool:
        return "Listening at" in self.log_tail(100)

    def migrate(self) -> None:
        command = [sys.executable, "-m", "django", "migrate", "--run-syncdb", "--verbosity", "0"]
        subprocess.run(command, env=self.environment, cwd=self.dir, check=True)

    def ask_each_worker(self) -> set[int]:
        """Sends a request to each worker, and returns the ids of the processes that have answered."""
        with ThreadPoolExecutor(WORKERS) as threads:
            return {answer["pid"] for answer in threads.map(self.get, [f"/{WORKERS}/"] * WORKERS)}

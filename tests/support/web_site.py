"""A site in a web server's own process."""

import shlex
import signal
from urllib.request import urlopen

from example_project.servers.base import Server
from tests.deployments.servers import BIN
from tests.support.patience import PATIENCE


class WebSite(Server):
    """Runs `command`, a program of this environment with `{port}` among its arguments, until `ready` answers."""

    name = "site"
    graceful = signal.SIGTERM
    command = ""
    prefix = ""
    ready = "nothing"

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}{self.prefix}/"

    def get(self, path):
        with urlopen(self.url + path, timeout=PATIENCE) as response:  # noqa: S310
            return response.read().decode()

    def _command(self):
        program, *arguments = shlex.split(self.command.format(port=self.port))
        return [str(BIN / program), *arguments]

    def _answers(self):
        try:
            self.get(self.ready)
        except OSError:
            return False
        return True

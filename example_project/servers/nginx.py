"""A temporary nginx."""

import signal
from typing import Final

from .base import free_port
from .postgres import UnprivilegedServer
from .programs import PROGRAMS

TEMPORARY: Final = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


class Nginx(UnprivilegedServer):
    """nginx in one process. Before the start, set ``site`` to what a file in ``conf.d`` would hold.

    In that text ``{port}`` and ``{second_port}`` are replaced by two free ports. It may serve files below ``dir``.
    """

    name = "nginx"
    graceful = signal.SIGTERM
    site = ""

    def _choose_ports(self) -> None:
        super()._choose_ports()
        self.second_port = free_port()

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}/"

    def _command(self) -> list[str]:
        site = self.site.replace("{port}", str(self.port)).replace("{second_port}", str(self.second_port))
        lines = ["daemon off;", "master_process off;", "pid nginx.pid;", "error_log stderr;", "events {}", "http {"]
        lines += ["access_log off;", "types { text/javascript js; text/css css; }"]
        lines += [f"{kind}_temp_path {self.dir / kind};" for kind in TEMPORARY]
        settings = self.dir / "nginx.conf"
        settings.write_text("\n".join([*lines, site, "}", ""]))
        self._give_to_user(self.dir, *self.dir.rglob("*"))
        return [str(PROGRAMS["nginx"].require()), "-e", "stderr", "-p", str(self.dir), "-c", str(settings)]

    def _answers(self) -> bool:
        return (self.dir / "nginx.pid").exists()  # written when the ports are open

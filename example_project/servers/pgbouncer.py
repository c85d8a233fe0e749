"""A temporary PgBouncer."""

from typing import Any

from .postgres import UnprivilegedServer
from .processes import KILL
from .programs import PROGRAMS


class PgBouncer(UnprivilegedServer):
    """A pooler before all databases of the PostgreSQL on ``server_port``. It asks for no password.

    ``mode`` is ``"transaction"`` or ``"session"``, ``size`` the number of server connections for each database.
    ``options`` are further settings (``{"server_round_robin": "1"}``).
    """

    name = "pgbouncer"
    graceful = KILL  # it keeps no data, and the signal for ending at once differs between its versions

    def __init__(
        self, server_port: int, *, mode: str = "transaction", size: int = 20, options: dict[str, str] | None = None
    ) -> None:
        super().__init__()
        self._server_port = server_port
        self._options: dict[str, Any] = {"pool_mode": mode, "default_pool_size": size, **(options or {})}

    @property
    def url(self) -> str:
        return f"postgresql://postgres@127.0.0.1:{self.port}/postgres"

    def _command(self) -> list[str]:
        options = {"listen_addr": "127.0.0.1", "listen_port": self.port, "unix_socket_dir": "", "auth_type": "any"}
        lines = ["[databases]", f"* = host=127.0.0.1 port={self._server_port} user=postgres", "[pgbouncer]"]
        lines += [f"{name} = {value}" for name, value in (options | self._options).items()]
        settings = self.dir / "pgbouncer.ini"
        settings.write_text("\n".join([*lines, ""]))
        self._give_to_user(self.dir, settings)
        return [str(PROGRAMS["pgbouncer"].require()), str(settings)]

    def _answers(self) -> bool:
        return "process up" in self.log_tail()

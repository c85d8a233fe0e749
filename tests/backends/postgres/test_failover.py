"""A fail-over by name: whoever is still connected to the old primary, which only reads by now, follows."""

from collections.abc import Iterator

import psycopg
import pytest
from django.db import connections

from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend
from dref_django.core.commands import Acquire, Add, Status
from dref_django.exceptions import Unavailable
from tests.backends.deadlines import two_attempts
from tests.backends.postgres.conftest import OP
from tests.faults.labs import PostgresLab
from tests.settings import postgres_alias
from tests.support.patience import PATIENCE
from tests.support.proxy import TcpProxy
from tests.support.servers import PostgresServer

pytestmark = pytest.mark.trial


@pytest.fixture
def primary() -> Iterator[PostgresServer]:
    with PostgresServer(fsync=False) as server:
        PostgresLab.migrate(server)
        yield server


@pytest.fixture
def demoted() -> Iterator[PostgresServer]:
    with PostgresServer(fsync=False) as server:
        PostgresLab.migrate(server)
        yield server


def demote(server: PostgresServer) -> None:
    with psycopg.connect(server.url, autocommit=True) as admin:
        admin.execute("ALTER SYSTEM SET default_transaction_read_only = on")
        admin.execute("SELECT pg_reload_conf()")
        while admin.execute("SHOW default_transaction_read_only").fetchone() != ("on",):
            pass
    # The server signals its sessions one by one, and accepts a connection only after it has signalled the last.
    psycopg.connect(server.url).close()


@pytest.mark.parametrize("before", ["it was demoted", "it was connected"])
def test_process_that_is_connected_to_the_demoted_server_follows_the_name(
    primary: PostgresServer, demoted: PostgresServer, before: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with TcpProxy("127.0.0.1", demoted.port) as proxy:
        alias = {**connections.settings["pg"], **postgres_alias(proxy.through(demoted.url))}
        name = f"moving-{proxy.port}"  # Django remembers the settings of an alias
        monkeypatch.setitem(connections.settings, name, alias)
        backend = PostgresBackend(Params(timeout=PATIENCE, heartbeat=0.2, options={"DATABASE_ALIAS": name}))
        owner = f"{backend.node_id()}/1"
        if before == "it was demoted":
            backend.execute([Add("n", 1, op=OP)])
            backend.execute([Acquire("lease", owner, 10**9)])
        demote(demoted)
        with two_attempts(), pytest.raises(Unavailable, match="read-only"):
            backend.execute([Add("n", 1, op=OP)])
        proxy.lead_to(primary.port)
        assert backend.execute([Add("n", 1, op=OP)])[0].data == 1, "of the new primary"
        assert backend.execute([Acquire("lease", owner, 10**9)])[0].status is Status.APPLIED
        backend.close()

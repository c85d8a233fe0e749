"""Promises of guarantees.md about PostgreSQL."""

from django.db import connections

from dref_django import Counter, DRef
from dref_django.backends import Params
from dref_django.backends.postgres import PostgresBackend
from tests.faults.labs import PostgresLab
from tests.settings import postgres_alias
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.servers import PostgresServer


def test_acknowledged_write_survives_a_crash(monkeypatch):
    """The server writes its log as late as it can, so that a commit that does not wait for it is lost."""
    with PostgresServer(fsync=False, options={"wal_writer_delay": "10s"}) as server:
        PostgresLab.migrate(server)
        monkeypatch.setitem(connections.settings, "own", {**connections.settings["pg"], **postgres_alias(server.url)})
        params = Params(timeout=PATIENCE, options={"DATABASE_ALIAS": "own"})
        with installed(PostgresBackend(params)):
            Counter("visits").increment(2)
            DRef("banner", default="").set("Sale!")
            server.kill()
        server.start()
        with installed(PostgresBackend(params)):
            assert (Counter("visits").get(), DRef("banner", default="").get()) == (2, "Sale!")

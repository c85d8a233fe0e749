"""Where the ORM connects, we connect, also after the credentials have changed."""

import asyncio
import secrets
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

import psycopg
import pytest
from django.db import connections
from django.db.backends.signals import connection_created

from dref_django import Counter, lock
from dref_django.backends.base import Params
from dref_django.backends.postgres import PostgresBackend, pool
from dref_django.backends.postgres.address import Address
from dref_django.core import event_loop
from dref_django.core.commands import Add, Read
from dref_django.exceptions import Unavailable
from dref_django.migrations._scripts import EVERYTHING
from dref_django.streams.hub import Hub
from tests.backends.deadlines import two_attempts
from tests.backends.postgres.conftest import OP
from tests.backends.postgres.engines import VAULT
from tests.backends.postgres.engines.lending.base import IDLE
from tests.settings import postgres_alias
from tests.support.dead_server import DEAD_PORT
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import PostgresServer

ENGINES = "tests.backends.postgres.engines"
PATH = {"options": "-c search_path=shop"}
SET_UP = """
CREATE ROLE owner; CREATE ROLE shop LOGIN IN ROLE owner; CREATE ROLE weak LOGIN NOINHERIT IN ROLE owner;
CREATE SCHEMA shop AUTHORIZATION owner; SET ROLE owner; SET search_path = shop;
"""
"""The tables are in a schema that no role finds by default. The role `weak` must become their owner first."""


@dataclass
class Setup:
    engine: str = ""
    options: dict = field(default_factory=lambda: PATH)
    user: str = "shop"
    on_connect: str = ""
    by_global_connection: bool = False
    password_in: str = "settings"
    listen_dsn: str = ""
    more: dict = field(default_factory=dict)


SETUPS = {
    "password in the settings": Setup(),
    "password file": Setup(password_in="file"),
    "token in get_new_connection": Setup("token", password_in="vault"),
    "password in get_connection_params": Setup("parameters", password_in="vault"),
    "password fetched after a refusal": Setup("retrying", password_in="vault"),
    "engine with its own pool": Setup("lending", password_in="vault"),
    "search_path in connection_created": Setup(options={}, on_connect="SET search_path = shop"),
    "the same by django.db.connections": Setup(
        options={}, on_connect="SET search_path = shop", by_global_connection=True
    ),
    "role in connection_created": Setup(user="weak", on_connect="SET ROLE owner"),
    "assume_role": Setup(user="weak", options=PATH | {"assume_role": "owner"}),
    "Django's pool": Setup(options=PATH | {"pool": {"min_size": 1}}),
    "serializable, bound by the server": Setup(options=PATH | {"isolation_level": 4, "server_side_binding": True}),
    "no autocommit, a time zone": Setup(more={"AUTOCOMMIT": False, "TIME_ZONE": "Asia/Tokyo"}),
    "LISTEN_DSN that names a port": Setup(listen_dsn="port={port}"),
    "LISTEN_DSN as a URL": Setup(listen_dsn="postgresql://shop@127.0.0.1:{port}/postgres"),
    "LISTEN_DSN with a token": Setup("token", password_in="vault", listen_dsn="port={port}"),
    "LISTEN_DSN with connection_created": Setup(user="weak", on_connect="SET ROLE owner", listen_dsn="port={port}"),
}


@pytest.fixture(scope="module")
def server():
    with PostgresServer(fsync=False) as server:
        with psycopg.connect(server.url) as admin:
            admin.execute(SET_UP + EVERYTHING)
        rules = server.dir / "data" / "pg_hba.conf"
        rules.write_text("host all shop,weak 127.0.0.1/32 password\n" + rules.read_text())
        yield server.restart()


@contextmanager
def receiving(receiver):
    connection_created.connect(receiver)
    try:
        yield
    finally:
        connection_created.disconnect(receiver)


class Site:
    """A project with this set-up. Its alias goes through a proxy, which stands for a pooler."""

    def __init__(self, setup, server, proxy, folder):
        self.setup, self.server, self.proxy, self.file = setup, server, proxy, folder / "pgpass"
        self.alias = f"site-{secrets.token_hex(4)}"
        self.settings = connections.settings[self.alias] = {
            **connections.settings["pg"],
            **postgres_alias(proxy.through(server.url)),
            "USER": setup.user,
            "OPTIONS": setup.options | {"passfile": str(self.file)},
            **({"ENGINE": f"{ENGINES}.{setup.engine}"} if setup.engine else {}),
            **setup.more,
        }
        self.file.touch(0o600)
        self.change_password()

    def backend(self, **options):
        options = {"LISTEN_DSN": self.setup.listen_dsn.format(port=self.server.port), **options}
        params = Params(key_prefix=self.alias, timeout=PATIENCE, options={"DATABASE_ALIAS": self.alias, **options})
        return PostgresBackend(params)

    def change_password(self):
        """Also ends the connections that were made with the old one."""
        password, user = secrets.token_hex(8), self.setup.user
        if self.setup.password_in == "settings":
            self.settings["PASSWORD"] = password
        elif self.setup.password_in == "file":
            self.file.write_text(f"*:*:*:{user}:{password}\n")
        else:
            VAULT.update({(user, str(port)): password for port in (self.server.port, self.proxy.port)})
        with psycopg.connect(self.server.url, autocommit=True) as admin:
            admin.execute(f"ALTER ROLE {user} PASSWORD '{password}'")
            admin.execute("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = %s", [user])

    def set_up_connection(self, connection, **_):
        if connection.alias == self.alias and self.setup.on_connect:
            with (connections[self.alias] if self.setup.by_global_connection else connection).cursor() as cursor:
                cursor.execute(self.setup.on_connect)

    def count_by_orm(self):
        with closing(connections[self.alias]) as django, django.cursor() as cursor:
            cursor.execute("SELECT num FROM dref_entry WHERE space = %s AND name = 'n'", [self.alias])
            found = cursor.fetchone()[0]
        django.close_pool()
        return found


@pytest.fixture
def make_site(server, tmp_path):
    sites = []
    with TcpProxy("127.0.0.1", server.port) as proxy:
        yield lambda setup: sites.append(Site(setup, server, proxy, tmp_path)) or sites[-1]
    del connections.settings[sites[0].alias]
    while IDLE:
        IDLE.pop().close()


@pytest.mark.trial
@pytest.mark.parametrize("setup", SETUPS.values(), ids=SETUPS)
def test_we_connect_where_the_orm_does(make_site, setup, django_db_blocker):
    site = make_site(setup)
    with django_db_blocker.unblock(), receiving(site.set_up_connection), installed(site.backend()) as backend:
        counter = Counter("n")
        for total in (2, 4):
            with lock("a"):
                counter.increment()
            assert asyncio.run(counter.aincrement()) == total
            assert site.count_by_orm() == total
            if total == 2:
                number = backend.listener.number
                site.change_password()
                wait_until(lambda: backend.listener.number != number, "the end to be noticed", PATIENCE)  # noqa: B023
        assert [message.id for message in backend.check()] == ["dref.W031"]


def test_connection_of_the_site_is_left_alone(make_site, django_db_blocker):
    site = make_site(Setup())
    with django_db_blocker.unblock(), closing(connections[site.alias]) as django, closing(site.backend()) as backend:
        django.ensure_connection()
        session = django.connection
        backend.execute([Add("n", 1, op=OP)])
        assert connections[site.alias] is django
        assert django.connection is session


def test_site_that_has_not_used_the_alias_yet_gets_a_connection_of_its_own(make_site):
    site = make_site(Setup())
    other = connections["default"]
    with closing(site.backend()) as backend:
        backend.execute([Read("n")])
    assert connections[site.alias] is not other
    assert connections[site.alias].settings_dict is site.settings


def test_receiver_may_use_a_ref(make_site):
    site = make_site(Setup())
    seen = []
    with closing(site.backend(POOL_SIZE=1)) as backend:
        with receiving(lambda **_: seen.append(backend.execute([Read("n")])[0].data)):
            assert backend.execute([Add("n", 1, op=OP)])[0].data == 1
    assert seen == [None]


def test_connection_that_no_receiver_has_set_up_is_used_only_by_the_receiver(make_site):
    """A later call on it would miss the role or the schema that the receiver sets."""
    site = make_site(Setup(on_connect="SET application_name = ready"))
    deadline = time.monotonic() + PATIENCE
    with closing(site.backend()) as backend, receiving(site.set_up_connection):
        with receiving(lambda **_: backend.execute([Read("n")])):
            first = backend.pool.take(deadline)
        assert backend.pool.execute("SHOW application_name", (), deadline, reserve=1) == [("ready",)]
        backend.pool.give(first)


def test_receivers_of_a_cold_pool_do_not_wait_for_each_other(make_site, monkeypatch):
    """They are slow, so the pool has opened a connection for each caller."""
    site = make_site(Setup())
    places = []
    together = threading.Barrier(3, lambda: monkeypatch.setattr(pool, "SILENT", FOR_EVER))
    first_receivers = threading.Semaphore(3)

    def set_up(**_):
        if first_receivers.acquire(blocking=False):
            together.wait(PATIENCE)
            backend.execute([Read("n")])
            places.append(len(backend.pool._places))

    monkeypatch.setattr(pool, "SILENT", 0)
    monkeypatch.setattr(pool.PostgresPool, "_note_shortage", lambda *_: None)
    with closing(site.backend(POOL_SIZE=3)) as backend, receiving(set_up), ThreadPoolExecutor(3) as threads:
        replies = threads.map(backend.execute, [[Read("n")]] * 3)
        assert [reply.data for (reply,) in replies] == [None] * 3
    assert len(places) == 3
    assert max(places) <= 4


def test_receiver_may_peek_while_the_listener_connects(make_site, monkeypatch):
    """The first `peek()` usually waits for the listener, which here waits for the receiver."""
    site = make_site(Setup())
    limit, seen = Counter("limit"), []
    with installed(site.backend()):
        limit.set(7)
        monkeypatch.setattr(Hub, "keep_near", lambda *_: seen.append("waits") or event_loop.submit(asyncio.sleep(0)))
        with receiving(lambda **_: seen.append(limit.peek())), lock("a"):
            assert set(seen) == {7}


def test_receiver_may_take_a_lock_while_the_listener_connects(make_site):
    site, tokens = make_site(Setup()), []

    def set_up(**_):
        with lock("set-up") as held:
            tokens.append(held.token)

    with installed(site.backend()), receiving(set_up), lock("a"):
        assert tokens
        assert len(set(tokens)) == len(tokens)


def test_lock_names_a_wrong_listen_dsn(make_site):
    site = make_site(Setup(listen_dsn="port={port} dbname=template1"))
    with installed(site.backend()), two_attempts(), pytest.raises(Unavailable, match="LISTEN_DSN"), lock("a"):
        pass


def test_receiver_that_fails_is_named(make_site):
    site = make_site(Setup(on_connect="SET ROLE nobody"))
    with receiving(site.set_up_connection), closing(site.backend()) as backend:
        with two_attempts(), pytest.raises(Unavailable, match='role "nobody" does not exist'):
            backend.execute([Read("n")])


@pytest.mark.parametrize(
    ("dsn", "reason"),
    [
        ("port={nowhere}", "refused"),
        ("port={port} password=wrong", "password authentication failed"),
        ("port={port} dbname=template1", "does not lead to the alias's tables"),
        ("port={port} sslmode=require", "SSL"),
    ],
)
def test_wrong_listen_dsn_is_found_by_the_checks_and_refs_go_on(make_site, dsn, reason):
    site = make_site(Setup())
    with closing(site.backend(LISTEN_DSN=dsn.format(port=site.server.port, nowhere=DEAD_PORT))) as backend:
        (message,) = [each for each in backend.check() if each.id != "dref.W031"]
        assert message.id == "dref.W037"
        assert reason in message.msg
        assert backend.execute([Add("n", 1, op=OP)])[0].data == 1


@pytest.mark.parametrize(
    ("dsn", "expected"),
    [
        ("port=5432", [{"port": "5432"}]),
        ("host=db port=1", [{"hostaddr": None, "host": "db", "port": "1"}]),
        ("host=db", [{"hostaddr": None, "host": "db"}, {"hostaddr": None, "host": "db", "port": None}]),
        ("user=other", [{"user": "other"}, {"user": "other", "password": None}]),
    ],
)
def test_listen_dsn_gets_the_default_port_and_pgpass(monkeypatch, dsn, expected):
    alias = postgres_alias("postgresql://shop:secret@pooler:6432/shop")
    monkeypatch.setitem(connections.settings, "pooled", alias)
    assert Address("pooled", dsn, "").overrides() == expected

"""Settings for each backend, working or failing, with marked credentials. See `test_outflow.py`."""

import secrets
import socket
from contextlib import ExitStack, contextmanager
from unittest.mock import patch

import psycopg
from django.db import connections
from psycopg import sql

from tests.support.dead_server import DEAD_PORT
from tests.support.servers import RedisSentinel, RedisServer, free_port

PASSWORD = "marked-password-of-the-backend"
USER = "marked-user"
HOST = "127.0.0.1"

WORKING = "working"
DOWN = "down"
REJECTING = "rejecting"
"""The server runs, but does not accept the credentials."""


@contextmanager
def memory(state, request):
    yield {"BACKEND": "memory"}


@contextmanager
def redis(state, request):
    with _redis_server(state) as server:
        port = DEAD_PORT if state == DOWN else server.port
        yield {"BACKEND": f"redis://{USER}:{PASSWORD}@{HOST}:{port}/0"}


def _redis_server(state):
    password = "another" if state == REJECTING else PASSWORD
    return RedisServer(appendonly=False, extra=["--user", USER, "on", f">{password}", "~*", "&*", "+@all"])


@contextmanager
def sentinel(state, request):
    """Lists the Sentinel twice, the second time as a URL, which is a mistake."""
    with _redis_server(state) as primary, RedisSentinel(shop=primary) as server, _without_dns():
        port = DEAD_PORT if state == DOWN else server.port
        sentinels = [f"{HOST}:{port}", f"sentinel://:{PASSWORD}@{HOST}:{port}"]
        yield {"BACKEND": "redis", "OPTIONS": {"URL": f"redis://{USER}:{PASSWORD}@shop/0", "SENTINELS": sentinels}}


def _without_dns():
    """Resolves only numeric addresses, so that no name server is asked about a URL."""
    resolve = socket.getaddrinfo

    def numeric(host, port, family=0, type=0, proto=0, flags=0):  # noqa: A002
        return resolve(host, port, family, type, proto, flags | socket.AI_NUMERICHOST)

    return patch.object(socket, "getaddrinfo", numeric)


@contextmanager
def postgres(state, request):
    alias = request.getfixturevalue("postgres_tables")
    database = {"USER": f"{USER}-{secrets.token_hex(4)}", "PASSWORD": PASSWORD}
    if state == DOWN:
        database |= {"HOST": HOST, "PORT": str(DEAD_PORT)}
    with ExitStack() as stack:
        if state == WORKING:
            stack.enter_context(_role(request.getfixturevalue("postgres_server"), database["USER"]))
        stack.enter_context(patch.dict(connections.settings[alias], database))
        yield {"BACKEND": "postgres", "OPTIONS": {"DATABASE_ALIAS": alias, "LISTEN_DSN": f"password={PASSWORD}"}}


@contextmanager
def _role(server, name):
    with psycopg.connect(server.url, autocommit=True) as connection:
        connection.execute(sql.SQL("CREATE USER {} SUPERUSER PASSWORD {}").format(sql.Identifier(name), PASSWORD))
        try:
            yield
        finally:
            connection.execute(sql.SQL("DROP USER {}").format(sql.Identifier(name)))


@contextmanager
def raft(state, request):
    """Runs a node in this process. The cluster is down if it lacks its second node."""
    port = free_port()
    nodes = [f"{HOST}:{port}"]
    if state == DOWN:
        nodes.append(f"{HOST}:{DEAD_PORT}")
    directory = request.getfixturevalue("tmp_path_factory").mktemp("marked")
    options = {"NODES": nodes, "BIND": HOST, "PORT": port, "SECRET": PASSWORD, "DATA_DIR": str(directory)}
    yield {"BACKEND": "raft", "OPTIONS": options}


BACKENDS = {each.__name__: each for each in (memory, redis, sentinel, postgres, raft)}

"""Every request returns or raises within TIMEOUT, and leaves no thread waiting: each set-up with each kind of caller.

Each caller is a process. They all share one outage of a set-up, which lasts until their calls have ended.
"""

import json
import os
from contextlib import ExitStack
from typing import Any, NamedTuple

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.cluster.inspection import lacks_node
from dref_django.backends.raft.options import read_options
from example_project.servers.pgbouncer import PgBouncer
from tests.backends.raft.clusters import Cluster
from tests.faults.labs import PostgresLab
from tests.faults.silent_callers import CALLERS, TIMEOUT
from tests.settings import postgres_alias
from tests.support.children import Conversation
from tests.support.forked import Python
from tests.support.patience import PATIENCE
from tests.support.processes import freeze, thaw, wait_until
from tests.support.servers import PostgresServer, PostgresStandby, RedisCluster, RedisSentinel, RedisServer

pytestmark = pytest.mark.trial


class Setup(NamedTuple):
    servers: list[Any]
    backend: str
    options: dict[str, Any]
    database: dict[str, Any] | None = None


def redis_alone(start, directory):
    server = start(RedisServer(appendonly=False))
    return Setup([server], "redis", {"URL": server.url})


def redis_with_sentinel(start, directory):
    primary = start(RedisServer(appendonly=False))
    sentinels = [start(RedisSentinel(shop=primary)) for _ in range(3)]
    options = {"URL": "redis://shop/0", "SENTINELS": [each.address for each in sentinels]}
    return Setup([primary, *sentinels], "redis", options)


def redis_cluster(start, directory):
    nodes = start(RedisCluster(8)).nodes  # so many that asking each in turn takes twice TIMEOUT
    return Setup(nodes, "redis", {"URL": [node.url for node in nodes], "CLUSTER": True})


def start_postgres(start):
    server = start(PostgresServer(fsync=False))
    PostgresLab.migrate(server)
    return server


def postgres_alone(start, directory):
    server = start_postgres(start)
    return Setup([server], "postgres", {"DATABASE_ALIAS": "pg"}, postgres_alias(server.url))


def postgres_with_two_hosts(start, directory):
    primary = start_postgres(start)
    standby = start(PostgresStandby(primary))
    database = {
        **postgres_alias(primary.url),
        "HOST": "127.0.0.1,127.0.0.1",
        "PORT": f"{standby.port},{primary.port}",
        "OPTIONS": {"target_session_attrs": "read-write"},
    }
    return Setup([primary, standby], "postgres", {"DATABASE_ALIAS": "pg"}, database)


def postgres_with_listen_dsn(start, directory):
    server = start_postgres(start)
    pooler = start(PgBouncer(server.port))
    options = {"DATABASE_ALIAS": "pg", "LISTEN_DSN": f"port={server.port}"}
    return Setup([server, pooler], "postgres", options, postgres_alias(pooler.url))


def raft_on_one_node(start, directory):
    """The callers are workers on the node's host, and another worker runs the node."""
    cluster = start(Cluster(directory, 0, bare=True))
    node = cluster.start(0)
    options = read_options(Params(options=cluster.options(0)))
    wait_until(lambda: not lacks_node(options), "the node to be created", PATIENCE)
    return Setup([node], "raft", cluster.options(0))


def raft_on_three_nodes(start, directory):
    cluster = start(Cluster(directory, 3, bare=True))
    return Setup(cluster.start_all(), "raft", cluster.options(0))


SETUPS = [
    redis_alone,
    redis_with_sentinel,
    redis_cluster,
    postgres_alone,
    postgres_with_two_hosts,
    postgres_with_listen_dsn,
    raft_on_one_node,
    raft_on_three_nodes,
]


def start_caller(caller, setup):
    setting = {"BACKEND": setup.backend, "TIMEOUT": TIMEOUT, "OPTIONS": setup.options}
    env = {**os.environ, "DJANGO_SETTINGS_MODULE": "tests.faults.settings", "DREF_FAULT_BACKEND": json.dumps(setting)}
    program = f"from tests.faults.silent_callers import main\nmain({caller!r}, {setup.database or {}!r})"
    return Conversation(Python(program, env=env))


@pytest.mark.parametrize("start_servers", SETUPS)
def test_calls_end_within_timeout_and_work_again_afterwards(start_servers, tmp_path):
    with ExitStack() as stack:
        setup = start_servers(stack.enter_context, tmp_path)
        callers = {caller: stack.enter_context(start_caller(caller, setup)) for caller in CALLERS}
        for process in callers.values():
            process.hears("ready")

        with ExitStack() as outage:
            for server in setup.servers:
                outage.callback(thaw, server.pid)
                freeze(server.pid)
            for process in callers.values():
                process.tell("the servers are silent")
            cells = {caller: process.hears("ended")[0] for caller, process in callers.items()}
        assert cells == dict.fromkeys(CALLERS, "ok")

        for process in callers.values():
            process.tell("the servers are back")
        for process in callers.values():
            process.hears("works")

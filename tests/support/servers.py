"""Real servers for tests and benchmarks: those of the demo, a PostgreSQL standby, a Sentinel and a Redis Cluster."""

import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol, Self

from example_project.servers.base import PORTS, READY_TIMEOUT, Server, ServerError, free_port, own_ports
from example_project.servers.postgres import PostgresServer
from example_project.servers.processes import janitor, wait_until
from example_project.servers.programs import postgres_programs, redis_program
from example_project.servers.redis import RedisServer

__all__ = [
    "PORTS",
    "GivenServer",
    "HasUrl",
    "PostgresServer",
    "PostgresStandby",
    "RedisCluster",
    "RedisClusterNode",
    "RedisSentinel",
    "RedisServer",
    "Server",
    "ServerError",
    "free_port",
    "janitor",
    "own_ports",
    "postgres_programs",
    "redis_program",
]


class HasUrl(Protocol):
    """What the session fixtures promise, whoever runs the server."""

    @property
    def url(self) -> str: ...


@dataclass(frozen=True)
class GivenServer:
    """A server that somebody else runs, named by ``DREF_TEST_REDIS_URL`` or ``DREF_TEST_POSTGRES_URL``."""

    url: str


class PostgresStandby(PostgresServer):
    """A streaming replica of ``primary``, which must run at the first start."""

    def __init__(self, primary: PostgresServer) -> None:
        super().__init__(fsync=False)
        self._primary = primary

    def _make_cluster(self) -> None:
        self._give_to_user(self.dir)
        command = [self._program("pg_basebackup"), "--dbname", self._primary.url, "--pgdata", str(self._data)]
        command += ["--write-recovery-conf", "--no-sync", "--checkpoint", "fast"]
        subprocess.run(command, cwd=self.dir, env={"HOME": str(self.dir)}, **self._identity(), check=True)


class RedisSentinel(RedisServer):
    """A Sentinel that watches primaries by their service names. It fails over only when told to, and never gives up.

    After a restart it knows only these primaries again.
    """

    def __init__(self, **primaries: RedisServer) -> None:
        super().__init__()
        self._primaries = primaries

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def _command(self) -> list[str]:
        lines = [f"port {self.port}", "bind 127.0.0.1"]
        for service, primary in self._primaries.items():
            lines.append(f"sentinel monitor {service} 127.0.0.1 {primary.port} 1")
            lines.append(f"sentinel down-after-milliseconds {service} 3600000")
            lines.append(f"sentinel failover-timeout {service} 3600000")
        config = self.dir / "sentinel.conf"
        config.write_text("\n".join(lines))
        return [redis_program(), str(config), "--sentinel"]


class RedisClusterNode(RedisServer):
    """One node of a ``RedisCluster``. The others reach it 10,000 ports above its own, as Redis 6.2 always has it."""

    def _choose_ports(self) -> None:
        super()._choose_ports()
        while self.port + 10_000 not in PORTS:
            super()._choose_ports()

    def _command(self) -> list[str]:
        return [*super()._command(), "--cluster-enabled", "yes", "--cluster-node-timeout", "2000"]


class RedisCluster:
    """A Redis Cluster of masters that share the 16,384 slots evenly; ``nodes`` can be killed and started one by one.

    ``extra`` are further arguments of each ``redis-server``.
    """

    SLOTS = 16_384

    def __init__(self, masters: int = 3, *, appendonly: bool = False, extra: Sequence[str] = ()) -> None:
        self._new_node = partial(RedisClusterNode, appendonly=appendonly, extra=extra)
        self.nodes = [self._new_node() for _ in range(masters)]
        self._formed = False

    @property
    def url(self) -> str:
        """The first node's; a cluster client finds the others from there."""
        return self.nodes[0].url

    @property
    def port(self) -> int:
        return self.nodes[0].port

    @property
    def pids(self) -> list[int]:
        return [pid for node in self.nodes for pid in node.pids]

    def start(self) -> Self:
        """Start every node that does not run; return when each calls the cluster's state ok."""
        for node in self.nodes:
            if not node.running():
                node.start()
        if not self._formed:
            self._form()
            self._formed = True
        self.wait_until_ok()
        for node in self.nodes:  # a short one speeds up the start, but takes a slow node for a dead one
            self._ask(node, "CONFIG", "SET", "cluster-node-timeout", 60_000)
        return self

    def _form(self) -> None:
        share, first = self.SLOTS / len(self.nodes), self.nodes[0]
        for index, node in enumerate(self.nodes):
            # Epochs of their own spare the nodes the slow way of agreeing on them.
            self._ask(node, "CLUSTER", "SET-CONFIG-EPOCH", index + 1)
            self._ask(node, "CLUSTER", "ADDSLOTS", *range(round(index * share), round((index + 1) * share)))
            if node is not first:
                self._ask(node, "CLUSTER", "MEET", "127.0.0.1", first.port)

    def add_nodes(self, count: int) -> list[RedisClusterNode]:
        """Start nodes without slots; return them when all nodes know each other."""
        added = [self._new_node() for _ in range(count)]
        for node in added:
            others = list(self.nodes)
            self.nodes.append(node)
            node.start()
            for other in others:
                self._ask(node, "CLUSTER", "MEET", "127.0.0.1", other.port)
        ids = [self._ask(node, "CLUSTER", "MYID") for node in self.nodes]

        def knows_all(node: RedisClusterNode) -> bool:
            known = self._ask(node, "CLUSTER", "NODES")
            return all(each in known for each in ids) and self._ok(node)

        wait_until(lambda: all(map(knows_all, self.nodes)), "all nodes to know each other", READY_TIMEOUT)
        for node in added:
            self._ask(node, "CONFIG", "SET", "cluster-node-timeout", 60_000)
        return added

    def wait_until_ok(self, timeout: float = READY_TIMEOUT) -> None:
        """Return when every node knows every node and calls the cluster's state ok."""
        wait_until(lambda: all(map(self._ok, self.nodes)), "cluster_state:ok on every node", timeout)

    def _ok(self, node: RedisClusterNode) -> bool:
        info = self._ask(node, "CLUSTER", "INFO").split()
        return "cluster_state:ok" in info and f"cluster_known_nodes:{len(self.nodes)}" in info

    @staticmethod
    def _ask(node: RedisClusterNode, *command: str | int) -> Any:
        import redis

        with redis.Redis(host="127.0.0.1", port=node.port, decode_responses=True) as client:
            return client.execute_command(*command)

    def stop(self) -> None:
        for node in self.nodes:
            node.stop()

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()

    def pause(self) -> None:
        for node in self.nodes:
            node.pause()

    def resume(self) -> None:
        for node in self.nodes:
            node.resume()

    def close(self) -> None:
        with ExitStack() as stack:
            for node in self.nodes:
                stack.callback(node.close)

    def __enter__(self) -> Self:
        try:
            return self.start()
        except BaseException:
            self.close()
            raise

    def __exit__(self, *exc_info: object) -> None:
        self.close()

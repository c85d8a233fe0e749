"""Runs a Sentinel, and makes backends that find their primary through it."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.backends.redis.conftest import command
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import GivenServer, RedisServer, free_port, janitor, redis_program


class Sentinel:
    """One Sentinel that is a quorum alone, watching `primary` under the name "shop"."""

    def __init__(self, directory: Path, primary: RedisServer) -> None:
        self.port = free_port()
        self._config = directory / "sentinel.conf"
        self._config.write_text(
            f"port {self.port}\nbind 127.0.0.1\ndir {directory}\nsentinel monitor shop 127.0.0.1 {primary.port} 1\n"
            "sentinel down-after-milliseconds shop 3600000\nsentinel failover-timeout shop 2000\n"
        )

    @contextmanager
    def running(self) -> Iterator[None]:
        program = [redis_program(), str(self._config), "--sentinel"]
        with subprocess.Popen(program, stdout=subprocess.DEVNULL, start_new_session=True) as process:
            janitor().watch_process(process.pid)
            try:
                yield
            finally:
                process.kill()
                process.wait()
                janitor().forget_process(process.pid)

    def allow_fail_over(self) -> None:
        """Called after the kill, so that a slow primary does not pass for dead."""
        with redis.Redis("127.0.0.1", self.port) as client:
            client.execute_command("SENTINEL", "SET", "shop", "down-after-milliseconds", 500)

    def ask(self, *parts: str | int) -> Any:
        with redis.Redis("127.0.0.1", self.port, protocol=2) as client:
            return client.execute_command(*parts)

    def has_listener(self) -> bool:
        return bool(self.ask("CLIENT", "LIST", "TYPE", "pubsub"))

    def begins_fail_over(self) -> bool:
        try:
            return bool(self.ask("SENTINEL", "FAILOVER", "shop"))
        except redis.ResponseError:  # it has no recent state of the replica
            return False

    def replica(self) -> GivenServer:
        with redis.Redis("127.0.0.1", self.port) as client:
            replicas: Any = client.sentinel_slaves("shop")
        return GivenServer(f"redis://127.0.0.1:{replicas[0]['port']}")

    def knows_a_replica(self) -> bool:
        try:
            with redis.Redis(port=self.port) as client:
                replicas: Any = client.sentinel_slaves("shop")
                return any(not replica["is_disconnected"] and replica["flags"] == "slave" for replica in replicas)
        except redis.ConnectionError:
            return False


@pytest.fixture
def sentinel(tmp_path: Path) -> Iterator[tuple[Sentinel, RedisServer]]:
    with RedisServer(appendonly=False, extra=["--repl-diskless-sync-delay", "0"]) as primary:
        with RedisServer(appendonly=False, extra=["--replicaof", "127.0.0.1", str(primary.port)]):
            watching = Sentinel(tmp_path, primary)
            with watching.running():
                wait_until(watching.knows_a_replica, "the Sentinel to know the replica", PATIENCE)
                yield watching, primary


def keep_role(server):
    """From now on the server refuses a Sentinel's order to change its role."""
    command(server, "ACL", "SETUSER", "default", "-slaveof", "-replicaof")


def behind(make_backend, *ports, **options):
    return make_backend(URL="redis://shop/0", SENTINELS=[("127.0.0.1", port) for port in ports], **options)


def ask(server, *words):
    with redis.Redis("127.0.0.1", server.port, protocol=2, decode_responses=True) as client:
        return client.execute_command(*words)

"""What the soak runs on: a server of each kind, with a replica that takes over, and the faults that it can have."""

import os
import secrets
import subprocess
import tempfile
import time
from abc import abstractmethod
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from random import Random
from typing import Any, ClassVar, Final, LiteralString

import psycopg
import redis

from dref_django import backends
from dref_django.backends import Backend, Params
from dref_django.backends import settings as conf
from tests.backends.raft.clusters import Cluster
from tests.faults.labs import PostgresLab
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import PostgresServer, RedisServer, Server

LONGEST_PAUSE: Final = 3.0
LONGEST_STEP: Final = 2.0
PATIENCE: Final = 60.0
type Fault = Callable[[Random], object]


class SoakSite:
    """On memory each worker is a world of its own, which a kill would end."""

    kind: ClassVar[str] = "memory"
    is_shared: ClassVar[bool] = False

    def __init__(self, stack: ExitStack) -> None:
        self.prefix = f"soak-{secrets.token_hex(4)}"
        self.faults: list[Fault] = []

    def environment(self) -> dict[str, str]:
        return {}

    def options(self, place: int) -> dict[str, Any]:
        """OPTIONS of the backend of one worker."""
        return {}

    def backend(self, place: int) -> Backend:
        """What tells a worker where its locks are. Nothing is done with it here."""
        return backends.make_backend(
            conf.Configuration(conf.SHORT_NAMES[self.kind], Params(key_prefix=self.prefix, options=self.options(place)))
        )


class RaftSite(SoakSite):
    """Two workers on each of three machines; one of them is its node, so to kill or freeze workers is all it takes."""

    kind = "raft"
    is_shared = True

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        self._cluster = Cluster(Path(stack.enter_context(tempfile.TemporaryDirectory())))

    def options(self, place: int) -> dict[str, Any]:
        return self._cluster.options(place % 3)


class WallClock:
    """What the servers take for the time. Set forward, it may give a lock two holders, as docs/guide/locks.md says."""

    def __init__(self, directory: Path) -> None:
        directory.chmod(0o755)  # PostgreSQL runs as another user
        self._file = directory / "clock"
        self._behind = 0.0
        self._set()
        found = [*Path("/usr/lib").glob("*/faketime/libfaketime.so.1")]
        if not found:
            raise SystemExit("The soak sets the clock of the servers: 'apt-get install faketime' on Debian.")
        self.environment: Final = {
            "LD_PRELOAD": str(found[0]),
            "FAKETIME_TIMESTAMP_FILE": str(self._file),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }

    def set_back(self, chance: Random) -> None:
        self._behind += chance.uniform(0, LONGEST_STEP)
        self._set()

    def _set(self) -> None:
        new = self._file.with_suffix(".new")
        new.write_text(f"-{self._behind:.3f}")
        new.rename(self._file)


class ServerSite(SoakSite):
    """A server behind a name, with a replica that has every acknowledged change and may get the name."""

    is_shared = True
    primary: Server
    replica: Server

    def __init__(self, stack: ExitStack) -> None:
        super().__init__(stack)
        clock = WallClock(Path(stack.enter_context(tempfile.TemporaryDirectory())))
        Server.environment = {**os.environ, **clock.environment}
        self._start()
        stack.callback(self.close)
        self.name = stack.enter_context(TcpProxy("127.0.0.1", self.primary.port))
        self.faults = [self.pause, self.restart, self.cut, self.fail_over, clock.set_back]

    def close(self) -> None:
        self.replica.close()
        self.primary.close()

    def pause(self, chance: Random) -> None:
        self.primary.pause()
        time.sleep(chance.uniform(0, LONGEST_PAUSE))
        self.primary.resume()

    def restart(self, chance: Random) -> None:
        self.primary.kill()
        time.sleep(chance.uniform(0, LONGEST_PAUSE))
        self.primary.start()

    def cut(self, chance: Random) -> None:
        self.name.cut()

    def fail_over(self, chance: Random) -> None:
        wait_until(self._is_replicated, "the replica to have all", PATIENCE)
        old, self.primary = self.primary, self.replica
        old.kill()
        self._promote()
        self.name.lead_to(self.primary.port)
        self.replica = self._replica_from(old)

    @abstractmethod
    def _start(self) -> None:
        """Starts primary and replica."""

    @abstractmethod
    def _is_replicated(self) -> bool: ...

    @abstractmethod
    def _promote(self) -> None:
        """Makes a primary of what was the replica."""

    @abstractmethod
    def _replica_from(self, old: Server) -> Server:
        """A new replica in the place of the dead one."""


PROMPT: Final = ["--repl-diskless-sync-delay", "0"]


class RedisSite(ServerSite):
    kind = "redis"

    def options(self, place: int) -> dict[str, Any]:
        return {"URL": self.name.through(self.primary.url), "WAIT_REPLICAS": 1}

    def _start(self) -> None:
        self.primary = RedisServer(extra=PROMPT).start()
        self.replica = self._replica_from(RedisServer())

    def _is_replicated(self) -> bool:
        with redis.Redis(port=self.replica.port) as client:
            return bool(client.info("replication").get("master_link_status") == "up")

    def _promote(self) -> None:
        assert isinstance(self.primary, RedisServer)
        self.primary.extra = PROMPT
        with redis.Redis(port=self.primary.port) as client:
            client.replicaof("NO", "ONE")

    def _replica_from(self, old: Server) -> Server:
        assert isinstance(old, RedisServer)
        old.extra = [*PROMPT, "--replicaof", "127.0.0.1", str(self.primary.port)]
        return old.start()


class StandBy(PostgresServer):
    """Begins as a copy of another server, and follows it."""

    def __init__(self, primary: Server) -> None:
        super().__init__(fsync=False, options={"wal_retrieve_retry_interval": "200"})
        self._primary = primary

    def _make_cluster(self) -> None:
        if self._user is not None:
            os.chown(self.dir, self._user.pw_uid, self._user.pw_gid)
        command = [self._program("pg_basebackup"), "--dbname", self._primary.url, "--pgdata", str(self._data)]
        command += ["--write-recovery-conf", "--checkpoint", "fast", "--no-sync"]
        subprocess.run(command, cwd=self.dir, check=True, **self._identity())


class PostgresSite(ServerSite):
    kind = "postgres"

    def environment(self) -> dict[str, str]:
        return {"DREF_TEST_POSTGRES_URL": self.name.through(self.primary.url)}

    def options(self, place: int) -> dict[str, Any]:
        return {"DATABASE_ALIAS": "postgres"}

    def _start(self) -> None:
        self.primary = PostgresServer(fsync=False).start()
        PostgresLab.migrate(self.primary)
        self._ask("ALTER SYSTEM SET synchronous_standby_names = '*'")
        self.replica = StandBy(self.primary).start()
        self._ask("SELECT pg_reload_conf()")

    def _ask(self, statement: LiteralString) -> Any:
        with psycopg.connect(self.primary.url, autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchone() if cursor.description else None

    def _is_replicated(self) -> bool:
        return bool(self._ask("SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'")[0])

    def _promote(self) -> None:
        self._ask("SELECT pg_promote()")

    def _replica_from(self, old: Server) -> Server:
        old.close()
        return StandBy(self.primary).start()


SITES: Final = {site.kind: site for site in (SoakSite, RedisSite, PostgresSite, RaftSite)}

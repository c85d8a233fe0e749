"""What do a backup and a restore cost, beside the plain scripts and tools that a project would use?

python -m benchmarks.backends.backups redis:100000 raft:20000    # other backends and sizes

Each command runs once, in a process of its own, whose start is included. Half of the refs are counters, half are
values of 100 bytes. The peers copy what the same server stores for these refs; they notify no watcher.
"""

import os
import pickle
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path

from benchmarks import harness

RUNS = ("redis:100000", "postgres:100000", "raft:100000")
PAGE = 1000
MEASURE = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print(used.ru_utime + used.ru_stime, used.ru_maxrss * (1 if sys.platform == "darwin" else 1024))
"""
"""A small parent for each command: a child's peak memory starts at that of its parent."""


def main(runs: tuple[str, ...] = RUNS) -> None:
    servers = harness.set_up()
    rows = []
    for run in runs:
        kind, count = run.split(":")
        with tempfile.TemporaryDirectory() as folder:
            for what, command in commands(servers, kind, int(count), Path(folder)):
                rows.append((f"{kind}, {int(count):,}", what, *measure(command, folder, servers)))
    harness.table(("refs", "command", "seconds", "seconds of processor", "the server's", "peak MB"), rows)


def measure(command: list[str], folder: str, servers: harness.Servers) -> tuple[str, ...]:
    def server_time() -> float:
        return harness.family_time(servers.pids) + time.process_time()  # this process runs the Raft node

    environment = {**os.environ, "PYTHONPATH": os.pathsep.join([folder, str(harness.ROOT)])}
    before = server_time()
    began = time.perf_counter()
    processor, peak = subprocess.check_output([sys.executable, "-c", MEASURE, *command], env=environment).split()
    times = time.perf_counter() - began, float(processor), server_time() - before
    return *(f"{seconds:.1f}" for seconds in times), f"{int(peak) / 1e6:.0f}"


def commands(servers: harness.Servers, kind: str, count: int, folder: Path) -> Iterator[tuple[str, list[str]]]:
    """Prepares the store for each command in turn."""
    import redis
    from django.conf import settings
    from django.db import connection

    from dref_django.backends import make_backend
    from dref_django.backends.settings import parse
    from dref_django.backups.entries import is_empty
    from dref_django.backups.file import BackupReader
    from tests.support.servers import postgres_programs

    options = {"redis": {"URL": servers.redis}, "postgres": {}, "raft": {"DATA_DIR": str(folder / "node")}}[kind]
    backend = {"BACKEND": kind, "TIMEOUT": 60, "OPTIONS": options}
    project = {name: getattr(settings, name) for name in ("SECRET_KEY", "INSTALLED_APPS", "DATABASES")}
    project |= {"DREF_BACKEND": backend, "SILENCED_SYSTEM_CHECKS": ["dref.W110"]}  # each run has another store
    (folder / "project.py").write_text("".join(f"{name} = {value!r}\n" for name, value in project.items()))
    dref = [sys.executable, "-m", "django", "dref", "--settings=project", "--verbosity=0"]
    ours, theirs = folder / "refs.dref", str(folder / "peer")
    write_backup(ours, count)
    with closing(make_backend(parse("measured", backend))) as store:
        assert is_empty(store)  # on raft this process hosts the node from now on
        yield "dref restore", [*dref, "restore", str(ours)]
        yield "dref backup", [*dref, "backup", str(ours)]
        with ours.open("rb") as file:
            assert sum(1 for _ in BackupReader(file).entries()) == count
        write_backup(ours, count, deadline=int((time.time() + 3600) * 1e6))
        yield "dref restore --replace, all expiring", [*dref, "restore", str(ours), "--replace"]
    if kind == "redis":
        call = f"from benchmarks.backends import backups; backups.%s({servers.redis!r}, {theirs!r})"
        yield "redis-py: SCAN and DUMP", [sys.executable, "-c", call % "dump_keys"]
        redis.from_url(servers.redis).flushdb(asynchronous=True)
        yield "redis-py: RESTORE", [sys.executable, "-c", call % "restore_keys"]
        redis.from_url(servers.redis).flushdb(asynchronous=True)
    elif kind == "postgres":
        common = [f"--dbname={servers.postgres}", "--table=dref_entry", "--data-only", "--format=custom"]
        yield "pg_dump", [str(Path(postgres_programs(), "pg_dump")), *common, f"--file={theirs}"]
        connection.cursor().execute("TRUNCATE dref_entry")
        yield "pg_restore", [str(Path(postgres_programs(), "pg_restore")), *common, theirs]
        connection.cursor().execute("TRUNCATE dref_entry")


def write_backup(path: Path, count: int, deadline: int | None = None) -> None:
    from dref_django.backups.file import BackupEntry, BackupWriter, Footer, Header

    with path.open("wb") as file:
        writer = BackupWriter(file)
        writer.write(Header(1, "default", "msgpack", True, []))
        for number in range(count):
            data = number if number % 2 else b"\xd9\x62%098d" % number
            writer.write(BackupEntry(f"blog.post.{number:08}.value", data, deadline))
        writer.finish(Footer(count, 1))


def dump_keys(url: str, path: str) -> None:
    import redis

    client = redis.from_url(url, socket_timeout=None)
    keys = client.scan_iter(count=PAGE)
    with Path(path).open("wb") as file:
        while page := list(islice(keys, PAGE)):
            pipeline = client.pipeline(transaction=False)
            for key in page:
                pipeline.dump(key)
            pickle.dump(list(zip(page, pipeline.execute(), strict=True)), file)


def restore_keys(url: str, path: str) -> None:
    import redis

    pipeline = redis.from_url(url, socket_timeout=None).pipeline(transaction=False)
    with Path(path).open("rb") as file:
        while file.peek(1):
            for key, dumped in pickle.load(file):  # noqa: S301
                pipeline.restore(key, 0, dumped, replace=True)
            pipeline.execute()


if __name__ == "__main__":
    main(tuple(sys.argv[1:]) or RUNS)

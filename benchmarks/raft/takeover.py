"""How long do calls wait when the worker that runs a single Raft node is recycled?

The store has counters, values with a time to live and released locks in equal parts. Each worker takes the node over,
makes some increments one by one, and exits. The figures are the processor time until its first read is answered.
"""

import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

lazy from dref_django.backends.raft.backend import RaftBackend

ROOT: Final = Path(__file__).parents[2]
SIZES: Final = (15_000, 150_000)
WORKERS: Final = 10
WRITES: Final = 1900
"""Per worker. Together they leave logs of every length between two snapshots."""
BATCH: Final = 100
WEEK: Final = 7 * 86_400_000_000
OP: Final = b"12345678"


def worker(directory: str, names: str) -> None:
    """Prints the processor time of its takeover, and that of one write."""
    import django
    from django.conf import settings

    settings.configure(SECRET_KEY="benchmarks-benchmarks", INSTALLED_APPS=["dref_django"])
    django.setup()
    from dref_django.backends import Params
    from dref_django.backends.raft.backend import RaftBackend
    from dref_django.core.commands import Add, Read

    backend = RaftBackend(Params(timeout=60, options={"DATA_DIR": directory}))
    began = time.process_time()
    backend.execute([Read("n")])
    serving = time.process_time()
    fill(backend, int(names))
    for _ in range(WRITES):
        backend.execute([Add("n", 1, op=OP)])
    backend.close()
    print(serving - began, (time.process_time() - serving) / WRITES)


def fill(backend: RaftBackend, names: int) -> None:
    from dref_django.core.commands import Acquire, Add, Release, Write

    for start in range(0, names // 3, BATCH):
        numbers = range(start, start + BATCH)
        backend.execute([Acquire(f"lock:order-{number}", "worker/1", WEEK) for number in numbers])
        backend.execute([Release(f"lock:order-{number}", "worker/1") for number in numbers])
        backend.execute([Add(f"views-{number}", 1, op=OP) for number in numbers])
        backend.execute([Write(f"sent-{number}", bytes(50), ttl=WEEK, op=OP) for number in numbers])


def run_worker(directory: str, names: int = 0) -> tuple[float, float]:
    command = [sys.executable, "-m", "benchmarks.raft.takeover", directory, str(names)]
    takeover, write = subprocess.check_output(command, cwd=ROOT).split()
    return float(takeover), float(write)


def measure(names: int) -> tuple[str, ...]:
    with tempfile.TemporaryDirectory(prefix="dref-bench-") as folder:
        directory = f"{folder}/node"
        run_worker(directory, names)
        takeovers, writes = zip(*(run_worker(directory) for _ in range(WORKERS)), strict=True)
    figures = (statistics.median(takeovers), max(takeovers), statistics.mean(writes) * 1000)
    return f"{names:,} names", *(f"{figure:.2f}" for figure in figures)


def main() -> None:
    from benchmarks import harness

    rows = [measure(names) for names in SIZES]
    harness.table(("processor time", "median takeover, s", "longest takeover, s", "a write, ms"), rows)


if __name__ == "__main__":
    worker(*sys.argv[1:])

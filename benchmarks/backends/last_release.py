"""Do an increment, a free lock, a flag, a tracked save and the page of a new row cost more than in the last release?

valgrind counts the instructions and strace the system calls, of all our threads. Needs Linux and both programs.

They count each call alone, and the table has the tenth percentile, because timers add their work to many calls. `futex`
is not counted, because it depends on how the threads take turns. The ratios vary by 0.01, or by 0.02 for the shortest
calls. Unless the machine is quiet, Raft's timer adds 10% or more to most calls.

A page is one request through Django's default middleware, without a web server. It loads a row that is new to the
process from PostgreSQL.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Final, NamedTuple

from django.conf import settings
from django.db import connection

from benchmarks import harness
from benchmarks.whole_site.startup_site import MIDDLEWARE
from dref_django.backends import get_backend
from tests.releases.stores import RELEASES, unpack

WARM_UP: Final = 15
TIMES: Final = 60
PAUSE: Final = 0.02
"""Seconds between calls. On PostgreSQL, faster writes leave their NOTIFY to a thread, whose work overlaps the marks."""
CALLS: Final = ("increment", "lock", "async increment", "async lock")
PAGES: Final = (
    "page that counts its visit",
    "page with the only counter",
    "page with 1 of 3 counters",
    "page with 3 of 3 counters",
)
ROWS: Final = ("flag check", "tracked save", "tracked save in atomic", "lock in atomic")
WORKER: Final = Path(__file__).with_name("last_release_worker.py")
VALGRIND: Final = ("valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", "--dump-before=getppid")
TOTAL: Final = re.compile(r"(?m)^totals: (\d+)")
SYSTEM_CALL: Final = re.compile(r"(?m)^\d+ +(?!read\(0,|write\(1,|futex)(\w+)\(")
"""Leaves out the worker's orders and answers, and `futex`, whose number depends on how the threads take turns."""


class Site(NamedTuple):
    """On Raft, the first process runs the node. The last one makes the calls."""

    backend: str
    processes: int
    calls: tuple[str, ...]


SITES: Final = {
    "Raft, in the node's process": Site("raft", 1, CALLS + PAGES),
    "Raft, from another process": Site("raft", 2, CALLS),
    "Redis": Site("redis", 1, ("increment", "lock", *ROWS, *PAGES)),
    "PostgreSQL": Site("postgres", 1, CALLS + ROWS + PAGES),
}


def main() -> None:
    if not (shutil.which("valgrind") and shutil.which("strace")):
        sys.exit("This benchmark needs valgrind and strace.")
    harness.set_up()
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        released = unpack(RELEASES[-1], "package", Path(folder))
        for name, site in SITES.items():
            old_calls = system_calls(released, site)  # first, because it writes the bytecode
            new_calls = system_calls(harness.ROOT, site)
            old = instructions(released, site)
            new = instructions(harness.ROOT, site)
            for call in site.calls:
                ratio = old[call] / new[call]
                calls = compared(old_calls[call], new_calls[call])
                rows.append((f"{name}: {call}", f"{old[call]:,}", f"{new[call]:,}", f"{ratio:.3f}", calls))
    harness.table(("instructions", "last release", "now", "ratio", "system calls"), rows)


def instructions(tree: Path, site: Site) -> dict[str, int]:
    """Returns the instructions of one call of each kind."""
    counts = dict.fromkeys(site.calls, 0)
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder, str(process)) for process in range(site.processes)]
        run(tree, site, [[*VALGRIND, f"--callgrind-out-file={file}"] for file in files])
        for file in files:
            dumps = sorted(file.parent.glob(f"{file.name}.*"), key=lambda dump: int(dump.suffix[1:]))
            totals = [int(TOTAL.findall(dump.read_text(encoding="utf-8"))[0]) for dump in dumps]
            for call, samples in by_call(site, totals).items():
                counts[call] += undisturbed(samples)
    return counts


def system_calls(tree: Path, site: Site) -> dict[str, Counter[str]]:
    """Returns the system calls of one call of each kind."""
    counts: dict[str, Counter[str]] = {call: Counter() for call in site.calls}
    with tempfile.TemporaryDirectory() as folder:
        files = [Path(folder, str(process)) for process in range(site.processes)]
        run(tree, site, [["strace", "-f", "-o", str(file)] for file in files])
        for file in files:
            *parts, _exit = file.read_text(encoding="utf-8").split(" getppid(")
            for call, samples in by_call(site, [Counter(SYSTEM_CALL.findall(part)) for part in parts]).items():
                for name in set().union(*samples):
                    counts[call][name] += undisturbed([sample[name] for sample in samples])
    return counts


def by_call[T](site: Site, parts: Sequence[T]) -> dict[str, Sequence[T]]:
    """Groups the counts between the marks by the kind of call. The first one is the start, and is left out."""
    assert len(parts) == 1 + len(site.calls) * TIMES, "a mark was missed"
    return {call: parts[first :: len(site.calls)] for first, call in enumerate(site.calls, 1)}


def undisturbed(samples: Sequence[int]) -> int:
    """Returns the tenth percentile, because timers add their work to many samples."""
    return sorted(samples)[len(samples) // 10]


def compared(old: Counter[str], new: Counter[str]) -> str:
    changes = [f"{name} {new[name] - old[name]:+}" for name in sorted(old | new) if new[name] != old[name]]
    return ", ".join(changes) or f"the same {new.total()}"


def run(tree: Path, site: Site, tools: Sequence[Sequence[str]]) -> None:
    """Makes all calls with the package in `tree`, with each process under its tool."""
    with ExitStack() as stack:
        base_dir = stack.enter_context(tempfile.TemporaryDirectory())
        backend = {"BACKEND": site.backend, "TIMEOUT": 120}  # valgrind is slow
        if site.backend == "redis":
            backend["OPTIONS"] = get_backend("redis").params.options
        elif site.backend == "raft":
            backend["OPTIONS"] = {"DATA_DIR": str(Path(base_dir, "dref-data"))}
        databases = {"default": {**settings.DATABASES["default"], "CONN_MAX_AGE": None}}
        given = {"BASE_DIR": base_dir, "DREF_BACKEND": backend, "DATABASES": databases, "MIDDLEWARE": MIDDLEWARE}
        with connection.cursor() as cursor:  # or the database would report this run's store as a loss
            cursor.execute("DELETE FROM dref_django_store")
        page_calls = WARM_UP + TIMES if PAGES[0] in site.calls else 0
        workers = []
        for tool in tools:
            worker = subprocess.Popen(
                [*tool, sys.executable, "-P", str(WORKER), str(tree), json.dumps(given), str(page_calls)],
                env={**os.environ, "PYTHONPATH": str(tree), "PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": ""},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            workers.append(stack.enter_context(worker))
            ask(worker, "increment")
        for call in site.calls * WARM_UP:
            ask(workers[-1], call)
        if tools[0][0] == "valgrind":  # it starts several times faster without counting
            pids = [str(worker.pid) for worker in workers]
            subprocess.run(["callgrind_control", "--instr=on", *pids], capture_output=True, check=True)
        mark(workers)
        for call in site.calls * TIMES:
            ask(workers[-1], call)
            mark(workers)


def mark(workers: Sequence[subprocess.Popen[str]]) -> None:
    time.sleep(PAUSE)
    for worker in workers:
        ask(worker, "mark")


def ask(worker: subprocess.Popen[str], order: str) -> None:
    assert worker.stdout is not None
    print(order, file=worker.stdin, flush=True)
    if not worker.stdout.readline():
        sys.exit(f"The worker ended at {order!r}.")

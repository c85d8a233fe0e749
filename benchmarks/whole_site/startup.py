"""What does the app add to a process by its first response, and later to a template and to a request?

valgrind counts the instructions, so a busy machine does not disturb the figures. The site is `startup_site`.
Memory, threads and connections come from a run without valgrind. Needs Linux.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import redis

from benchmarks import harness
from tests.support.servers import RedisServer

ENVIRONMENT: Final = {**os.environ, "PYTHONHASHSEED": "0", "PYTHONDONTWRITEBYTECODE": ""}
SITES: Final = {
    "nothing": "without the app",
    "block": "a plain block",
    "ref": "a plain block and a ref",
    "redis-py": "redis-py's lock, without the app",
    "lock": "our lock on Redis",
}
START: Final = ("millions of instructions (ratio)", "MiB", "threads", "connections to Redis", "our modules")
LATER: Final = ("1,000 rows with `include` and `with`, no ref shown", "100 empty requests")


class Instructions(NamedTuple):
    start: int
    template: int
    requests: int


def main() -> None:
    if shutil.which("valgrind") is None:
        sys.exit("This benchmark needs valgrind.")
    with RedisServer(appendonly=False) as server:
        sizes = {uses: size(server.url, uses) for uses in SITES}
        with ThreadPoolExecutor(os.cpu_count()) as threads:
            counts = dict(zip(SITES, threads.map(partial(instructions, server.url), SITES), strict=True))
    plain = counts["nothing"]
    starts = [(SITES[uses], shown(own.start, plain.start), *sizes[uses]) for uses, own in counts.items()]
    harness.table(("up to the first response", *START), starts)
    later = [
        (SITES[uses], shown(own.template, plain.template), shown(own.requests, plain.requests))
        for uses, own in counts.items()
        if uses in ("nothing", "block", "ref")
    ]
    harness.table(("afterwards, millions of instructions (ratio)", *LATER), later)


def shown(count: int, plain: int) -> str:
    return f"{count / 1e6:,.1f} ({plain / count:.2f})"


def run_site(*arguments: str, under: tuple[str, ...] = ()) -> str:
    command = [*under, sys.executable, "-m", "benchmarks.whole_site.startup_site", *arguments]
    return subprocess.check_output(command, cwd=harness.ROOT, env=ENVIRONMENT, text=True)


def size(redis_url: str, uses: str) -> tuple[str, ...]:
    """Returns the memory, threads, connections and modules of a site that has answered one request."""
    run_site(uses, redis_url, "size")  # writes the bytecode
    client: Any = redis.Redis.from_url(redis_url)
    with client:
        before = client.info()["total_connections_received"]
        memory, threads, modules = run_site(uses, redis_url, "size").split()
        connections = client.info()["total_connections_received"] - before
    return f"{int(memory) / 1024:.0f}", threads, str(connections), modules


def instructions(redis_url: str, uses: str) -> Instructions:
    with tempfile.TemporaryDirectory() as folder:
        valgrind = (
            "valgrind",
            "-q",
            "--tool=callgrind",
            "--dump-before=getppid",
            f"--callgrind-out-file={folder}/part",
        )
        run_site(uses, redis_url, "instructions", under=valgrind)
        start, _warm_up, template, requests = (Path(folder, f"part.{n}").read_text() for n in range(1, 5))
    return Instructions(*(int(re.findall(r"(?m)^totals: (\d+)", part)[0]) for part in (start, template, requests)))

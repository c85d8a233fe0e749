"""What does an article's page cost with 1, 8, 32 and 100 gunicorn workers, beside F() + 1 with django-waffle?

Each site (`workers_site`) has its own gunicorn and its own servers. One of ours and the site with a column
take turns, and all that their processes do in that time is counted. Each request has a new connection,
which Linux gives to a random worker.

`python -m benchmarks.whole_site.workers 1 4` measures other numbers of workers.
"""

from __future__ import annotations

import collections
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from typing import Final, NamedTuple

from benchmarks import harness
from benchmarks.whole_site import workers_site
from tests.support.servers import PostgresServer, RedisServer, free_port

WORKERS: Final = (1, 8, 32, 100)
MANY: Final = 32
BRIEF: Final = 5.0
"""The heartbeats of fewer workers cost little. So they are measured for only that many seconds, and not when idle."""
HEARTBEAT: Final = 15.0
"""The default of that setting. Work that is done once per heartbeat falls into each measurement once."""
TURN: Final = 25
"""Requests in one turn."""
WARM_UP: Final = 3
"""Requests that each worker answers before the measurement."""
PATIENCE: Final = 300.0
"""Seconds in which all workers must have answered."""
PEER: Final = "column"
SITES: Final = {
    PEER: "F() + 1, django-waffle",
    "redis": "dref_django on Redis",
    "postgres": "dref_django on PostgreSQL",
    "second": "the same, counters in a second database",
}
HEAD: Final = ("workers", "site", "µs of processor, workers + servers", "ratio by processor", "idle, ms per s")


class Time(NamedTuple):
    """Seconds of processor time."""

    workers: float
    servers: float

    def per(self, count: float) -> Time:
        return Time(self.workers / count, self.servers / count)

    def shown(self, scale: float) -> str:
        return f"{self.workers * scale:,.0f} + {self.servers * scale:,.0f}"


@dataclass
class Site:
    """A running gunicorn with its servers."""

    servers: harness.Servers
    workers: int
    port: int
    pid: int

    def used(self) -> Time:
        return Time(harness.family_time([self.pid]), harness.family_time(self.servers.pids))

    def used_since(self, before: Time) -> Time:
        now = self.used()
        return Time(now.workers - before.workers, now.servers - before.servers)

    def visit(self) -> int:
        """Requests the page. Returns the process id of the worker that has answered."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=PATIENCE)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            title, views, *flags = response.read().split()
        assert (title, flags) == (b"News", [b"True", b"True"]), response.status
        assert int(views) > 0
        return int(response.headers["Worker"])

    def warm_up(self) -> None:
        answers = collections.Counter[int]()
        deadline = time.monotonic() + PATIENCE
        while len(answers) < self.workers or min(answers.values()) < WARM_UP:
            assert time.monotonic() < deadline, f"only {len(answers)} of {self.workers} workers answer"
            try:
                answers[self.visit()] += 1
            except ConnectionRefusedError:  # no worker listens yet
                time.sleep(0.1)


def main(counts: Sequence[int] = WORKERS) -> None:
    rows: list[Sequence[str]] = []
    with ExitStack() as stack:
        servers = {kind: start_servers(kind, stack) for kind in SITES}
        for workers in counts:
            rows += compare(workers, servers)
    harness.table(HEAD, rows)


def start_servers(kind: str, stack: ExitStack) -> harness.Servers:
    """Starts the servers that this site uses, and fills them."""
    postgres = stack.enter_context(PostgresServer(max_connections=1000))
    servers = harness.Servers("", postgres.url, (postgres.pid,))
    if kind in (PEER, "redis"):
        redis = stack.enter_context(RedisServer(appendonly=False))
        servers = harness.Servers(redis.url, postgres.url, (redis.pid, postgres.pid))
    subprocess.run([sys.executable, "-m", workers_site.__name__], env=environment(kind, servers), check=True)
    return servers


def environment(kind: str, servers: harness.Servers) -> dict[str, str]:
    return {**os.environ, workers_site.VARIABLE: f"{kind},{servers.redis},{servers.postgres}"}


@contextmanager
def serving(kind: str, servers: harness.Servers, workers: int) -> Iterator[Site]:
    """Yields a site whose workers have all answered."""
    port = free_port()
    # On a shared socket, each connection would wake all workers, which makes any site look alike.
    arguments = ["--bind", f"127.0.0.1:{port}", "--reuse-port", "--workers", str(workers), "--preload"]
    arguments += ["--timeout", f"{PATIENCE:.0f}", "--log-level", "error", f"{workers_site.__name__}:application()"]
    with subprocess.Popen([sys.executable, "-m", "gunicorn", *arguments], env=environment(kind, servers)) as process:
        try:
            site = Site(servers, workers, port, process.pid)
            site.warm_up()
            yield site
        finally:
            process.terminate()


def compare(workers: int, servers: dict[str, harness.Servers]) -> list[Sequence[str]]:
    """The rows for one number of workers. The peer's row is from its turns with the first of our sites."""
    rows: list[Sequence[str]] = []
    with serving(PEER, servers[PEER], workers) as peer:
        for kind in list(SITES)[1:]:
            with serving(kind, servers[kind], workers) as ours:
                peer_cost, cost = request_costs([peer, ours])
                peer_idle, idle = idle_costs([peer, ours])
            if not rows:
                rows.append((str(workers), SITES[PEER], peer_cost.shown(1e6), "1.00", peer_idle))
            rows.append((str(workers), SITES[kind], cost.shown(1e6), f"{sum(peer_cost) / sum(cost):.2f}", idle))
            print(*rows[-1], file=sys.stderr)  # a whole run takes minutes
    return rows


def request_costs(sites: Sequence[Site]) -> list[Time]:
    """The mean cost of a request on each site. Goes on at least until each worker has answered."""
    seconds = BRIEF if sites[0].workers < MANY else HEARTBEAT
    before = [site.used() for site in sites]
    began = time.monotonic()
    workers = sum(site.workers for site in sites)
    answered = set[int]()
    requests = 0
    while time.monotonic() - began < seconds or len(answered) < workers:
        assert time.monotonic() - began < PATIENCE, f"only {len(answered)} of {workers} workers answer"
        for site in sites:
            answered.update(site.visit() for _ in range(TURN))
        requests += TURN
    assert len(answered) == workers, "a worker was replaced"
    return [site.used_since(start).per(requests) for site, start in zip(sites, before, strict=True)]


def idle_costs(sites: Sequence[Site]) -> list[str]:
    """The cells that say what each site costs in the heartbeat after its last request."""
    if sites[0].workers < MANY:
        return [""] * len(sites)
    before = [site.used() for site in sites]
    time.sleep(HEARTBEAT)
    return [site.used_since(start).per(HEARTBEAT).shown(1e3) for site, start in zip(sites, before, strict=True)]


if __name__ == "__main__":
    main([int(count) for count in sys.argv[1:]] or WORKERS)

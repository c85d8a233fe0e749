"""What does a whole request cost that loads a row, counts a view and asks two flags, beside F() + 1 with django-waffle?

One worker of each server has all views (`whole_requests_site`), and the clients ask for 1,000 articles.
That worker also runs the Raft node. The processor time of the HTTP clients is not counted.
"""

import os
import socket
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from http.client import HTTPConnection
from typing import Final

from benchmarks import harness
from benchmarks.whole_site import articles

CLIENTS: Final = (1, 16)
REQUESTS: Final = 48
"""In one turn, of all clients together."""
ROUNDS: Final = 15
HEAD: Final = ("µs of processor, worker + servers", "ratio by processor", "µs by the clock", "ratio by the clock")
VARIABLE: Final = "DREF_BENCHMARK_SITE"
VIEWS: Final = {
    "plain": "F() + 1, django-waffle",
    "raft": "dref_django on Raft",
    "redis": "dref_django on Redis",
    "postgres": "dref_django on PostgreSQL",
}


def main() -> None:
    servers = harness.set_up("waffle", backends={"raft": "memory"})  # or this process would run the node
    with tempfile.TemporaryDirectory() as data_dir:
        servers = replace(servers, data_dir=data_dir)
        fill(servers)
        measure(servers)


def fill(servers: harness.Servers) -> None:
    from django.db import connection
    from waffle.models import Switch

    from benchmarks.whole_site import whole_requests_site

    with connection.schema_editor() as editor:
        editor.create_model(whole_requests_site.Article)
    whole_requests_site.articles.bulk_create(
        whole_requests_site.Article(pk=pk, title="News", views_on_redis=1, views_on_postgres=1) for pk in articles.KEYS
    )
    for name in whole_requests_site.FLAGS:
        Switch.objects.create(name=name, active=True)
    for flags in whole_requests_site.flags.values():
        for flag in flags:
            flag.set(True)
    program = f"from {__name__} import fill_raft; fill_raft()"
    subprocess.run([sys.executable, "-c", program], env=environment("script", servers), check=True)


def fill_raft() -> None:
    """Runs in a process of its own, which leaves the node to the web server when it exits."""
    configure()
    from benchmarks.whole_site import whole_requests_site

    for pk in articles.KEYS:
        whole_requests_site.Article.views_on_raft.at(pk).set(1)
    for flag in whole_requests_site.flags["raft"]:
        flag.set(True)


def measure(servers: harness.Servers) -> None:
    rows: list[Sequence[str]] = []
    for kind in ("gunicorn", "uvicorn"):
        with serving(kind, servers) as (port, pid):
            worker_time = partial(harness.family_time, [pid])
            for clients in CLIENTS:
                turns = {}
                for view, title in VIEWS.items():
                    work = partial(visit, port, f"/{kind}/{view}", clients, articles.requested())
                    turns[title] = partial(harness.cost, work, servers, worker_time)
                rows += [(kind, str(clients), *row) for row in compare(turns)]
    harness.table(("server", "clients", "site", *HEAD), rows)


def compare(turns: Mapping[str, Callable[[], harness.Cost]]) -> Iterator[Sequence[str]]:
    """Yields a row for each view. Its ratios compare the printed times with those of the first view."""
    harness.in_turns(turns, 1)  # opens connections and fills caches
    means = {title: mean_microseconds(costs) for title, costs in harness.in_turns(turns, ROUNDS).items()}
    peer = means[VIEWS["plain"]]
    for title, own in means.items():
        by_processor = (f"{own.client:,} + {own.servers:,}", f"{peer.processor / own.processor:.2f}")
        by_clock = (f"{own.elapsed:,}", f"{peer.elapsed / own.elapsed:.2f}")
        yield (title, *by_processor, *by_clock)


def mean_microseconds(costs: Sequence[harness.Cost]) -> harness.Cost:
    return harness.Cost(*(round(statistics.mean(seconds) * 1e6) for seconds in zip(*costs, strict=True)))


@contextmanager
def serving(kind: str, servers: harness.Servers) -> Iterator[tuple[int, int]]:
    """Yields the port and the process id of a web server."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # uvicorn does not set it on an inherited socket
        number = listener.fileno()
        arguments = {
            "gunicorn": ["--bind", f"fd://{number}", "--threads", "8", f"{__name__}:application()"],
            "uvicorn": ["--fd", str(number), "--lifespan", "off", "--factory", f"{__name__}:application"],
        }
        command = [sys.executable, "-m", kind, "--log-level", "error", *arguments[kind]]
        with subprocess.Popen(command, pass_fds=[number], env=environment(kind, servers)) as process:
            try:
                yield listener.getsockname()[1], process.pid
            finally:
                process.terminate()


def environment(kind: str, servers: harness.Servers) -> dict[str, str]:
    return {**os.environ, VARIABLE: f"{kind} {servers.redis} {servers.postgres} {servers.data_dir}"}


def visit(port: int, path: str, clients: int, requested: Iterator[int]) -> int:
    keys = [next(requested) for _ in range(REQUESTS)]

    def one(client: int) -> None:
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            for pk in keys[client::clients]:
                connection.request("GET", f"{path}/{pk}")
                body = connection.getresponse().read()
                assert body == b"News [True, True]", body

    with ThreadPoolExecutor(clients) as threads:
        list(threads.map(one, range(clients)))
    return REQUESTS


def application() -> object:
    """Sets Django up in the worker, as a project's wsgi.py or asgi.py does."""
    from django.core.asgi import get_asgi_application
    from django.core.wsgi import get_wsgi_application

    return get_wsgi_application() if configure() == "gunicorn" else get_asgi_application()


def configure() -> str:
    """Configures Django as the environment says, and returns the kind of this process."""
    from django.conf import settings

    kind, redis, postgres, data_dir = os.environ[VARIABLE].split(maxsplit=3)
    raft = {"BACKEND": "raft", "OPTIONS": {"DATA_DIR": data_dir}}
    more = {
        "ROOT_URLCONF": "benchmarks.whole_site.whole_requests_site",
        "ALLOWED_HOSTS": ["127.0.0.1"],
        "WAFFLE_CACHE_NAME": "redis",
    }
    harness.configure(harness.Servers(redis, postgres), "waffle", backends={"raft": raft}, **more)
    settings.DATABASES["default"]["OPTIONS"] = {"pool": {"min_size": 16}}
    return kind

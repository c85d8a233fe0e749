"""Under each server a flag is seen by all workers, no increment is lost, a lock has one holder, and queries work.

After SIGTERM or Ctrl-C the counts and series are written, a running job has ended, and no lease or presence is left.
"""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from dref_django import Counter, Election, Presence, Series, backends
from dref_django.backends import settings as conf
from tests.deployments.servers import COMMANDS, CeleryWorker, QueueWorker, SiteProcess, WebServer
from tests.support.effort import THOROUGH, repeats
from tests.support.kinds import installed
from tests.support.patience import PATIENCE
from tests.support.processes import running, wait_until

STOPS = {"redis": "Ctrl-C", "postgres": "SIGTERM", "raft": "SIGTERM"}
"""How the server is stopped on each backend."""
ROWS = [
    (command, kind, stop)
    for command in COMMANDS
    for kind, stop in STOPS.items()
    if kind != "postgres" or command not in ("gunicorn uvicorn", "hypercorn")  # they serve as uvicorn and daphne do
    if not command.startswith("runserver") or (command, kind) == ("runserver", "redis")  # see `test_runserver`
]


def once_per_server(rows):
    """The servers take turns with the backends."""
    for number, command in enumerate(COMMANDS):
        own = [row for row in rows if row[0] == command]
        if own:
            yield own[number % len(own)]


def workers_that_see(site: WebServer, on: bool) -> set[int]:
    """Asks until every worker has answered that the flag is `on`."""
    seen: set[int] = set()

    def look() -> bool:
        with ThreadPoolExecutor(8) as pool:
            answers = list(pool.map(site.get, ["/peek/"] * 16))
        seen.update(answer["pid"] for answer in answers if answer["on"] is on)
        return len(seen) >= site.workers

    wait_until(look, f"{site.workers} workers to see that the flag is {on}", PATIENCE)
    return seen


@pytest.mark.parametrize(
    ("command", "backend", "stop"), ROWS if THOROUGH else [*once_per_server(ROWS)], indirect=["backend"]
)
def test_site(command: str, backend: dict[str, Any], stop: str, site_database: dict[str, str]) -> None:
    with WebServer(command, backend, site_database) as site:
        site.get("/settle/")
        serves(site)
        stops_in_order(site, stop, backend, views=50 * repeats(20))


@pytest.mark.parametrize(
    ("command", "backend", "stop", "exit_code"),
    [
        ("runserver", "raft", "SIGTERM", -signal.SIGTERM),
        ("runserver reloading", "raft", "SIGTERM", 0),
        ("runserver reloading", "redis", "Ctrl-C", 0),
        ("runserver reloading", "redis", "reload", 0),
    ],
    indirect=["backend"],
)
def test_runserver(command, backend, stop, exit_code, site_database):
    with WebServer(command, backend, site_database) as site:
        site.get("/settle/")
        site.get("/increment/?times=1")
        stops_in_order(site, stop, backend, views=1)
        if stop == "reload":
            site.tell("SIGTERM")
        assert site.exit_code == exit_code
        assert "in stop_schedules" not in site.log_tail(60)  # a traceback


@pytest.mark.parametrize(("backend", "stop"), [("redis", "Ctrl-C"), ("raft", "SIGTERM")], indirect=["backend"])
def test_celery_worker(backend: dict[str, Any], stop: str, site_database: dict[str, str]) -> None:
    with CeleryWorker(backend, site_database, tasks_per_child=100) as worker:
        worker.send("settle.delay()")
        stops_in_order(worker, stop, backend, views=1)


@pytest.mark.parametrize("command", ["dramatiq", "rq simple"])
@pytest.mark.parametrize(("backend", "stop"), [("redis", "Ctrl-C"), ("raft", "SIGTERM")], indirect=["backend"])
def test_queue_worker(command, backend, stop, site_database, redis_server):
    with QueueWorker(command, backend, site_database, redis_server.url) as worker:
        worker.send("settle")
        stops_in_order(worker, stop, backend, views=1)


@pytest.mark.parametrize(
    ("command", "backend", "stop"),
    [("rq", "raft", "SIGTERM"), ("rq preloading", "redis", "Ctrl-C")],
    indirect=["backend"],
)
def test_forking_rq_worker(command, backend, stop, site_database, redis_server):
    with QueueWorker(command, backend, site_database, redis_server.url) as worker:
        worker.send("settle_in_work_horse")
        stops_in_order(worker, stop, backend, views=1)


@pytest.mark.parametrize(
    ("command", "second"),
    [
        ("gunicorn sync", signal.SIGQUIT),
        ("gunicorn gevent", signal.SIGQUIT),
        ("hypercorn", signal.SIGTERM),
        ("runserver reloading", signal.SIGTERM),
    ],
)
@pytest.mark.parametrize("backend", ["redis"], indirect=True)
def test_second_signal_does_not_cut_the_exit_hooks_off(command, second, backend, site_database):
    """Each of these servers sends that signal to its worker, at a moment that the test cannot choose."""
    with WebServer(command, backend, site_database, workers=1) as site:
        worker = site.get("/slow_exit/")["pid"]
        site.tell("Ctrl-C")
        wait_until((site.dir / "exiting").exists, "the exit hooks to begin", PATIENCE)
        os.kill(worker, second)
        (site.dir / "go on").touch()
        wait_until(lambda: not running(worker), "the worker to end", PATIENCE)
        with installed(backends.make_backend(conf.parse("default", backend))):
            assert Counter("views").get() == 1, site.log_tail(60)


def stops_in_order(server: SiteProcess, stop: str, backend: dict[str, Any], views: int) -> None:
    try:
        wait_until((server.dir / "job began").exists, "the job to begin", PATIENCE)
    except TimeoutError as error:
        error.add_note(server.log_tail(60))
        raise
    (server.dir / "stopping").touch()
    server.end_by(stop)
    with installed(backends.make_backend(conf.parse("default", backend))):
        left = {
            "views": Counter("views").get(),
            "revenue": Series("revenue").total("24h"),
            "leader": Election("boss").leader(),
            "present": Presence("room").list(),
            "job ended": (server.dir / "job ended").exists(),
        }
    assert left == {"views": views, "revenue": 20, "leader": None, "present": {}, "job ended": True}, server.log_tail(
        60
    )


def serves(site: WebServer) -> None:
    workers_that_see(site, False)
    site.get("/switch/?on=1")
    workers_that_see(site, True)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(site.get, [f"/increment/?times={repeats(20)}"] * 50))
        list(pool.map(site.get, ["/critical/"] * 40))
        list(pool.map(site.get, ["/long_lock/"] * 4))
        list(pool.map(site.get, ["/query/"] * 16))
    assert site.get("/count/")["visits"] == 50 * repeats(20)

    site.get("/switch/?on=0")
    workers_that_see(site, False)

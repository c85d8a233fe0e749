"""How many round trips does a call wait for, one after the other, beside columns, django-waffle and django-pglock?

The delay only has to be long enough that requests which are sent together also travel together on a busy machine.
"""

import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Final

from benchmarks import harness
from benchmarks.harness import round_trips
from benchmarks.locks.free_locks import passed
lazy from benchmarks.whole_site.distance_site import Site

ROUND_TRIP: Final = 0.04
WARM_UP: Final = 12
"""Calls that aren't counted: they open connections, prepare statements and subscribe to PostgreSQL's channels."""
CALLS: Final = 5
ROWS: Final = 50
PROCESSES: Final = 8

Period = tuple[float, float]
Worker = subprocess.Popen[str]


def main() -> None:
    with ExitStack() as stack:
        log = Path(stack.enter_context(tempfile.TemporaryDirectory())) / "messages"
        servers = harness.set_up("waffle", round_trip=ROUND_TRIP, log=log)
        from django.conf import settings

        from benchmarks.whole_site.distance_site import SITES

        settings.WAFFLE_CACHE_NAME = "redis"
        arguments = (__name__, servers.redis, servers.postgres)
        workers = [stack.enter_context(harness.start(*arguments)) for _ in range(PROCESSES)]
        cells: dict[tuple[str, str], list[str]] = {}
        for name, site in SITES.items():
            fill(site)
            for labels, measure in measurements(name, site, workers).items():
                cells.setdefault(labels, []).append(str(trips(measure, log)))
    rows = [(call, *counts, peer) for (call, peer), counts in cells.items()]
    harness.table(("sequential round trips", "Redis", "PostgreSQL", "peer", "the peer is"), rows)


def fill(site: Site) -> None:
    from django.db import connection

    with connection.schema_editor() as editor:
        editor.create_model(site.model)
    site.model.objects.bulk_create(site.model(title="News", views=1, likes=1, stock=10_000) for _ in range(ROWS))
    site.set_flags()


def measurements(name: str, site: Site, workers: Sequence[Worker]) -> dict[tuple[str, str], Callable[[], Period]]:
    """By the labels of each row, a function that makes its call once, and returns when that began and ended."""
    from benchmarks.whole_site.distance_site import show

    rows = site.model.objects
    unseen = iter(range(2, ROWS))
    calls: dict[tuple[str, str], Callable[[], object]] = {
        ("the page of [Many workers](#many-workers)", "`F()`, django-waffle"): site.page,
        ("`increment()`", "`F()`"): site.increment,
        ("`update()`", "`select_for_update()`"): site.update,
        ("acquiring and releasing a free lock", "django-pglock"): lambda: passed(site.lock()),
        ("showing an article that is new to the process", "columns"): lambda: show(rows.get(pk=next(unseen))),
        ("the same with `with_refs()`", "columns"): lambda: show(site.prefetching().get(pk=next(unseen))),
        (f"showing {ROWS} articles", "columns"): lambda: show(*rows.all()),
        ("`create()`", "columns"): lambda: rows.create(title="New"),
    }
    return {
        **{labels: partial(period, call) for labels, call in calls.items()},
        (f"{PROCESSES} processes at once: `decrement(floor=0)`", "`filter().update()`"): partial(rush, name, workers),
        ("a lock's handover to another process", "django-pglock"): partial(hand_over, name, site, workers[0]),
    }


def trips(measure: Callable[[], Period], log: Path) -> int:
    """The median count, so that a heartbeat that happens to lengthen one chain doesn't show."""
    periods = [measure() for _ in range(WARM_UP + CALLS)][WARM_UP:]
    messages = round_trips.logged(log)
    return statistics.median_low(round_trips.sequential(messages, *each) for each in periods)


def period(call: Callable[[], object]) -> Period:
    began = time.monotonic()
    call()
    return began, time.monotonic()


def rush(name: str, workers: Sequence[Worker]) -> Period:
    """Each worker decrements the same counter once. The period ends when the last one has done so."""
    began = time.monotonic()
    for worker in workers:
        print(name, "decrement", file=worker.stdin, flush=True)
    return began, max(map(finished, workers))


def hand_over(name: str, site: Site, waiter: Worker) -> Period:
    """The period from the call of the release until the waiter holds the lock."""
    with site.lock():
        print(name, "lock", file=waiter.stdin, flush=True)
        time.sleep(10 * ROUND_TRIP)  # the waiter joins the queue
        began = time.monotonic()
    return began, finished(waiter)


def finished(worker: Worker) -> float:
    assert worker.stdout is not None
    return float(worker.stdout.readline())


def work(servers: harness.Servers) -> None:
    """Makes the call that each line of the input names, and prints when it has succeeded."""
    harness.configure(servers, "waffle")
    from benchmarks.whole_site.distance_site import SITES

    for name, call in map(str.split, sys.stdin):
        if call == "lock":
            with SITES[name].lock():
                print(time.monotonic(), flush=True)
        else:
            SITES[name].decrement()
            print(time.monotonic(), flush=True)


if __name__ == "__main__":
    work(harness.Servers(sys.argv[1], sys.argv[2]))

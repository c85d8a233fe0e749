"""The site: a flag, a counter, a lock and a query, each with its own address. Every answer names the worker."""

import os
import time
from functools import partial
from pathlib import Path
from typing import Any, Final

from django.conf import settings
from django.contrib.contenttypes.models import ContentType
from django.http import HttpRequest, JsonResponse
from django.urls import path

from dref_django import Counter, Election, Flag, Presence, Series, lock, schedule, start_schedules
from dref_django.backends import get_backend
from dref_django.core import event_loop
from dref_django.core.process import lifecycle
from dref_django.locks import handle
from dref_django.locks.inspection import break_lock
from dref_django.locks.leases.renewal import renewer_of
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

handle.RENEWALS = 300  # `long_lock` is renewed soon, yet no busy machine makes it run out
if settings.DREF_BACKEND["BACKEND"] == "raft":  # nor does it cut a handover short
    from dref_django.backends.raft.client import attachment
    from dref_django.backends.raft.node import roster

    roster.LEAVE_TIMEOUT = attachment.STOP_TIMEOUT = PATIENCE

maintenance = Flag("maintenance")
visits = Counter("visits")
views = Counter("views", flush_interval=FOR_EVER)
revenue = Series("revenue", flush_interval=FOR_EVER)
election = Election("boss", ttl=FOR_EVER)
room = Presence("room", ttl=FOR_EVER)
FOLDER: Final = Path(os.environ["DREF_SITE_DIR"])
INSIDE: Final = FOLDER / "inside"
"""Exists while somebody is in the critical section."""


def answer(**found: Any) -> JsonResponse:
    return JsonResponse({"pid": os.getpid(), **found})


def peek(request: HttpRequest) -> JsonResponse:
    return answer(on=maintenance.peek())


def switch(request: HttpRequest) -> JsonResponse:
    maintenance.set(request.GET["on"] == "1")
    return answer()


def increment(request: HttpRequest) -> JsonResponse:
    for _ in range(int(request.GET["times"])):
        visits.increment()
        views.increment()
    return answer()


def count(request: HttpRequest) -> JsonResponse:
    return answer(visits=visits.get())


def critical(request: HttpRequest) -> JsonResponse:
    """Fails when another request is inside, too."""
    with lock("critical", timeout=PATIENCE) as held:
        INSIDE.touch(exist_ok=False)
        query(request)
        INSIDE.unlink()
        held.check()
    return answer()


def long_lock(request: HttpRequest) -> JsonResponse:
    """Holds a lock until it has been renewed."""
    with lock(f"long-{os.getpid()}", ttl=PATIENCE) as held:
        deadline = held.deadline()
        while held.deadline() == deadline:
            held.check()
            time.sleep(0.01)
    return answer()


def brief_lock(request):
    with lock("brief", timeout=PATIENCE):
        INSIDE.touch(exist_ok=False)
        time.sleep(0.005)  # lets other greenlets ask for it
        INSIDE.unlink()
    return answer()


def broken_lock(request):
    """Holds a lock that is released by force. Only the background loop can make the renewal notice that in time."""
    held = lock("broken", ttl=10 * FOR_EVER).acquire()
    break_lock("broken")
    event_loop.get_loop().call_soon_threadsafe(renewer_of(get_backend()).renew_all_now)
    wait_until(lambda: held.remaining() <= 0, "the loss to be noticed", PATIENCE / 2)
    return answer()


def callback(request):
    """Waits for the callbacks of two changes. Their thread is idle when the second one comes."""
    seen = []
    rings = Counter("rings")
    rings.on_change(lambda change: seen.append(change.value))
    for _ in range(2):
        wait_until(partial(seen.__contains__, rings.increment()), "the callback", PATIENCE / 2)
    return answer()


def query(request: HttpRequest) -> JsonResponse:
    return answer(types=ContentType.objects.count())


def job() -> None:
    """Is still at work when the server has stopped serving."""
    (FOLDER / "job began").touch()
    while not (FOLDER / "stopping").exists():
        time.sleep(0.05)
    time.sleep(0.5)
    (FOLDER / "job ended").touch()


def settle(request: HttpRequest) -> JsonResponse:
    """Begins what only an orderly stop ends well: a sale in a series, a term, a presence, a scheduled job."""
    revenue.add(20)
    election.campaign(timeout=0)
    room.join("worker", outlive_request=True)
    schedule(every=1)(job)
    start_schedules(stop_within=PATIENCE)
    return answer()


def slow_exit(request: HttpRequest) -> JsonResponse:
    """Counts a view, which is written only after an exit hook that waits for the test."""

    def wait() -> None:
        (FOLDER / "exiting").touch()
        wait_until((FOLDER / "go on").exists, "the test", PATIENCE)

    views.increment()
    lifecycle.register(lifecycle.Stage.LIVE, at_exit=wait)
    return answer()


VIEWS: Final = (
    peek,
    switch,
    increment,
    count,
    critical,
    long_lock,
    brief_lock,
    broken_lock,
    callback,
    query,
    settle,
    slow_exit,
)
urlpatterns = [path(f"{view.__name__}/", view) for view in VIEWS]

"""Each of `KINDS` runs two functions as unrelated jobs, one after the other, and returns the result of the second."""

import queue
import threading
from functools import partial

from dref_django import Counter, Election, schedule, start_schedules
from dref_django.schedules.background import stop_schedules
from dref_django.signals import dref_changed
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


def as_schedules(first, second):
    has_run = threading.Event()
    results = queue.SimpleQueue()

    @schedule(every=1, name="first")
    def earlier():
        first()
        has_run.set()

    @schedule(every=1, name="second")
    def later():
        if has_run.is_set():
            results.put(second())

    start_schedules(threads=1)
    try:
        return results.get(timeout=PATIENCE)
    finally:
        stop_schedules()


def _in_callback(function):
    results = []
    visits = Counter("visits")
    with visits.on_change(lambda _: results.append(function())):
        wait_until(lambda: results or not visits.increment(), "the callback", PATIENCE)
    return results[0]


def _in_receiver(function):
    results = []
    visits = Counter("signalled.visits")

    def receiver(**_):
        results.append(function())

    dref_changed.connect(receiver, sender=visits)
    try:
        wait_until(lambda: results or not visits.increment(), "the receiver", PATIENCE)
    finally:
        dref_changed.disconnect(receiver, sender=visits)
    return results[0]


def _in_election(function):
    results = queue.SimpleQueue()
    with Election("importer", on_elected=lambda _: results.put(function())).lead():
        return results.get(timeout=PATIENCE)


def _in_turn(run, first, second):
    run(first)
    return run(second)


KINDS = {
    "schedules": as_schedules,
    "callbacks": partial(_in_turn, _in_callback),
    "receivers": partial(_in_turn, _in_receiver),
    "elections": partial(_in_turn, _in_election),
}

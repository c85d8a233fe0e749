"""Decides whether the test's own process counts as frozen: only a test with the fixture `freezer` can make it so."""

from types import SimpleNamespace

from dref_django.core import event_loop, freezes
from tests.support.scripted import settle

NO_LOOP = SimpleNamespace(call_later=lambda *_: None)


def ignore_real_freezes():
    """Makes all of this process's time count as computation, so that an overloaded machine does not freeze it."""
    freezes.detector = freezes.FreezeDetector(freezes.now, processor_time=freezes.now)


class Freezer:
    """Stops the clock of `core/freezes.py`. The process counts as running until `freeze` is called."""

    def __init__(self, monkeypatch):
        event_loop.get_loop()  # first, so that the usual detector keeps testing the real loop
        self.time = 0.0
        monkeypatch.setattr(freezes, "now", lambda: self.time)
        monkeypatch.setattr(freezes, "detector", freezes.FreezeDetector(freezes.now, lambda: 0.0))
        self.run()

    def freeze(self, seconds=freezes.MAX_AGE + 1):
        """Lets time pass in which the background loop passes no test."""
        settle()
        self.time += seconds

    def run(self, seconds=0.0):
        """Lets time pass in which the background loop runs, and catches up."""
        self.freeze(seconds)
        freezes.detector.watch(NO_LOOP)

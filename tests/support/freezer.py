"""Makes the test's own process count as frozen, by moving the clock of `core/freezes.py`."""

from types import SimpleNamespace

from dref_django.core import event_loop, freezes
from tests.support.scripted import settle

NO_LOOP = SimpleNamespace(call_later=lambda *_: None)


class Freezer:
    """Stops that clock. The process counts as running until `freeze` is called."""

    def __init__(self, monkeypatch):
        event_loop.get_loop()  # first, so that the real detector keeps testing the real loop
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

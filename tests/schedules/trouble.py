"""Makes a run hang, and reads what was logged."""

import threading
from contextlib import contextmanager

from dref_django import schedule
from dref_django.schedules import records
from tests.schedules.running import schedulers
from tests.support.patience import PATIENCE

YEAR = 365 * 86400


def logged(caplog, event):
    return [each.getMessage() for each in caplog.records if getattr(each, "dref_event", "") == f"schedule_{event}"]


@contextmanager
def hanging(**options):
    """A run of "sync" that ends with the block."""
    began, end = threading.Event(), threading.Event()

    @schedule(name="sync", **options)
    def wait_for_the_bank():
        began.set()
        end.wait(PATIENCE)

    with schedulers(threads=2):
        try:
            records.run_now("sync", "ann")
            assert began.wait(PATIENCE)
            yield
        finally:
            end.set()

import pytest

from dref_django import backends
from dref_django.backends.flows import pages
from dref_django.core.commands import Scan
from dref_django.logs.pages import entry_name
from dref_django.testing import ManualClock, isolate

GAP = "<gap>"


def seen(events):
    return [GAP if event.gap else event.value for event in events]


def filled(log, values):
    for value in values:
        log.append(value)
    return log


def entries(log):
    """The rows of all that is stored in the group of the log with that name."""
    return [row for rows in pages(backends.get_backend(), Scan(entry_name(log, ""), limit=1000)) for row in rows]


@pytest.fixture
def clock():
    """Of an empty backend in memory."""
    clock = ManualClock()
    with isolate(clock=clock):
        yield clock

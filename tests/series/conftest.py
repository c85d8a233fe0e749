from datetime import UTC, datetime

import pytest
from django.utils import timezone

from dref_django import Series
from dref_django.testing import ManualClock, isolate
from tests.support.patience import FOR_EVER

NOON = datetime(2099, 3, 4, 12, tzinfo=UTC)
KEEP = {"10s": "1h", "1m": "1d", "1h": "90d"}


def clock_at(time=NOON):
    clock = ManualClock()
    clock.advance(time.timestamp() - clock.now() / 1e6 + 0.5)
    return clock


def series(name="revenue", keep=KEEP, **options):
    """One that is written only by `flush`."""
    return Series(name, keep, flush_interval=FOR_EVER, **options)


def added(to, *values, at=None):
    for value in values:
        to.add(value, at=at)
    to.flush()
    return to


def totals(of, statistic="sum"):
    """Of each resolution."""
    return [of.total(keep, statistic, step=step) for step, keep in of.keep.items()]


@pytest.fixture
def clock():
    """Of an empty backend in memory. It stands at `NOON`, and the time zone is UTC."""
    clock = clock_at()
    with isolate(clock=clock), timezone.override(UTC):
        yield clock

"""A task's time limit strikes while a buffer wakes the thread that writes it."""

from contextlib import suppress
from unittest import mock

import pytest

from dref_django import Counter, Series
from dref_django.refs.write_behind import write_behind
from dref_django.series.pending import pending_series
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@pytest.mark.trial
@pytest.mark.parametrize("kind", ["counter", "series"])
def test_the_thread_writes_without_being_woken(dref_clock, monkeypatch, kind):
    if kind == "counter":
        buffer, count = write_behind, Counter("hits", flush_interval=0.01).increment
    else:
        buffer, count = pending_series, Series("hits", flush_interval=0.01).add
    count()
    wait_until(lambda: not buffer._pending and buffer._changed._waiters, "the thread to sleep", PATIENCE)
    monkeypatch.setattr(buffer._changed, "notify", mock.Mock(side_effect=TimeoutError))
    with suppress(TimeoutError):
        count()
    wait_until(lambda: not buffer._pending, "the count to be written", PATIENCE)

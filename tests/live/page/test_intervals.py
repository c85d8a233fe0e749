"""Pages that connect together do not stay in step."""

import random
from collections import Counter
from itertools import islice

import pytest

from dref_django.live.page import intervals
from tests.live.client import Client, Person


def test_pages_fill_the_period_evenly_and_none_is_late():
    source = random.Random(1)
    pages = [list(islice(intervals.spread(60, source), 4)) for _ in range(6000)]
    assert all(30 <= pause <= 60 for pauses in pages for pause in pauses)
    assert all(pauses[2:] == [60, 60] for pauses in pages)
    per_ten_seconds = Counter(sum(pauses) % 60 // 10 for pauses in pages)
    assert list(per_ten_seconds.values()) == pytest.approx([1000] * 6, rel=0.1)


@pytest.mark.asyncio
async def test_heartbeats_and_rechecks_are_both_spread(limits, monkeypatch):
    periods = []
    spread = intervals.spread
    monkeypatch.setattr(intervals, "spread", lambda period: periods.append(period) or spread(period))
    limits(HEARTBEAT=300, RECHECK=600)
    async with Client(Person()) as client:
        await client.expect("hello")
        await client.watch("test.views")
    assert sorted(periods) == [300, 600]

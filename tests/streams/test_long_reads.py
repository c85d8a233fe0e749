"""A prefix with many names takes as long as it needs: the time limit is per page."""

import asyncio

import pytest

from dref_django import Unavailable, watch
from dref_django.core.commands import Scan, Write
from dref_django.streams import resync
from tests.support.kinds import installed
from tests.support.scripted import ScriptedBackend

NAMES = [f"shop.{number}" for number in range(4)]


class SlowPages(ScriptedBackend):
    async def asend(self, commands, now, timeout):
        if isinstance(commands[0], Scan):
            await asyncio.sleep(timeout / len(NAMES))
        return await super().asend(commands, now, timeout)


@pytest.mark.trial
def test_snapshot_may_take_longer_than_the_timeout(monkeypatch):
    monkeypatch.setattr(resync, "SCAN_PAGE", 1)
    with installed(SlowPages(timeout=3)) as backend:
        backend.execute([Write(name, 1) for name in NAMES])
        with watch("shop.*", timeout=0) as changes:
            assert [change.name for change in changes] == NAMES


@pytest.mark.parametrize("failing", ["subscription", "page"])
def test_step_that_does_not_end_raises(failing):
    with installed(ScriptedBackend(timeout=0.1)) as backend:
        if failing == "page":
            backend.unreachable_now = True
        else:
            backend.confirming.shut()
        with pytest.raises(Unavailable):
            next(watch("shop.*", timeout=0))

import asyncio

import pytest

from dref_django.core.concurrency.backoff import Backoff
from tests.faults.sweep.sweeping import Sweep
from tests.support.own_logs import own_logs  # noqa: F401


@pytest.fixture
def sweep(caplog, monkeypatch):
    monkeypatch.setattr(Backoff, "next", lambda self: 0.0005)  # thousands of runs would wait between their retries
    return Sweep(caplog)


class Within:
    """`within(manager, body)` calls `body` in a `with` block, or in an `async with` block."""

    def __init__(self, runner):
        self._runner = runner
        self.is_async = runner is not None

    def __call__(self, manager, body):
        if self.is_async:
            self._runner.run(self._enter(manager, body))
        else:
            with manager as entered:
                body(entered)

    async def _enter(self, manager, body):
        async with manager as entered:
            body(entered)


@pytest.fixture(params=["sync", "async"])
def within(request):
    if request.param == "sync":
        yield Within(None)
    else:
        with asyncio.Runner() as runner:
            yield Within(runner)

"""Imitates a laptop's sleep, in which `time.monotonic()` stands still while the server's clock runs."""

import asyncio
import time

from dref_django.core.concurrency.threads import native_selector
from dref_django.core.event_loop import RealTimeLoop
from tests.support.listening import Listening, until


def sleep_while_listening(backend, monkeypatch):
    """Lets that clock lose ten seconds between the listener's comparisons of clocks, and waits for further ones."""
    compare = backend.compare_clocks
    monotonic = time.monotonic
    readings = []

    def recording(*reading):
        compare(*reading)
        readings.append(reading)

    async def listen():
        async with Listening(backend):
            await until(lambda: backend._clock_ahead is not None)  # a slow reply does not count as a reading
            monkeypatch.setattr(time, "monotonic", lambda: monotonic() - 10)
            before = len(readings)
            await until(lambda: len(readings) > before + 2)

    monkeypatch.setattr(backend, "compare_clocks", recording)
    # The timers of an ordinary loop would be ten seconds late.
    with asyncio.Runner(loop_factory=lambda: RealTimeLoop(native_selector())) as runner:
        runner.run(listen())

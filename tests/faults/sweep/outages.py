"""Backends on which an outage begins at a chosen request."""

import threading
import time
from dataclasses import dataclass, replace

from dref_django.backends.base import Params
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.retry import NotSent, ReplyLost, redeliver
from dref_django.core.commands import ScanLeases
from dref_django.core.concurrency.drivers import run
from tests.support.patience import PATIENCE

BRIEF_LEASE = 5_000_000
"""Microseconds. A lease this short, such as a turn in the queue of `update()`, may be left to expire."""


@dataclass(frozen=True)
class Outage:
    name: str
    is_applied: bool
    """Whether the server applies the first request that fails."""
    lasts: bool = False
    """Whether all later requests fail too, until the operation has ended."""
    is_retried: bool = False
    """Whether the server is back in time for the retry of that first request."""


OUTAGES = (
    Outage("one reply is lost, and the retry is answered", is_applied=True, is_retried=True),
    Outage("one request is not sent", is_applied=False),
    Outage("one reply is lost", is_applied=True),
    Outage("the backend goes down before a request", is_applied=False, lasts=True),
    Outage("the backend goes down before a reply", is_applied=True, lasts=True),
)


class Interruptible:
    """A mixin for backends that counts the requests of an operation, and finds the one at which the outage begins."""

    outages = OUTAGES
    outage = None
    countdown = 0
    counts_background = False
    failed_request = None

    def plan(self, outage, number):
        self.outage = outage
        self.countdown = number

    def come_back(self):
        self.outage = None

    def is_next_to_fail(self, commands):
        # Background threads send their requests in no fixed order.
        is_background = threading.current_thread().name.startswith("dref")
        if self.outage is None or (is_background and not self.counts_background):
            return False
        self.countdown -= 1
        if self.countdown == 0:
            self.failed_request = commands
        return self.countdown == 0

    def taken_leases(self):
        return []


class InterruptibleMemory(Interruptible, MemoryBackend):
    """Requests fail at once, with the errors of the real retry logic. Leases never expire."""

    supports_bounds = True

    def __init__(self, params=None):
        super().__init__(params or Params(timeout=PATIENCE))
        self._usual_params = self.params
        self._now = super()._clock_us()
        self.is_down = False
        self.refused = 0
        self.before_request = lambda commands: None

    def _clock_us(self):
        self._now += 1
        return self._now

    def execute(self, commands, *, now=None, timeout=None):
        self.before_request(commands)
        if self.is_down:
            self.refused += 1
            return self._retry(commands, NotSent("outage"), seconds=0)
        outage = self.outage
        if not self.is_next_to_fail(commands):
            return super().execute(commands, now=now, timeout=timeout)

        error = NotSent("outage")
        if outage.is_applied:
            self.send(commands, now, PATIENCE)
            error = ReplyLost("outage")
        if outage.lasts:
            self.is_down = True
            if not self.counts_background:
                self.params = replace(self.params, timeout=1e-9)  # so the outage is longer than any TIMEOUT
        return self._retry(commands, error, seconds=PATIENCE if outage.is_retried else 0)

    async def aexecute(self, commands, *, now=None, timeout=None):
        return self.execute(commands, now=now, timeout=timeout)

    def _retry(self, commands, error, seconds):
        attempts = redeliver(self, commands, error, time.monotonic() + seconds)
        return run(attempts, lambda attempt: self.send(attempt.commands, None, attempt.timeout))

    def come_back(self):
        super().come_back()
        self.params = self._usual_params
        self.is_down = False

    def taken_leases(self):
        (reply,) = self.send([ScanLeases("")], None, PATIENCE)
        leases = [lease for lease in reply.page if not lease.name.startswith("presence")]  # a process keeps that one
        return [lease.name for lease in leases if lease.owner and lease.left > BRIEF_LEASE]

"""Sends the commands that callers have left to the renewal thread, and retries them until the backend answers.

A shard that has failed gets one command at a time, after growing pauses, so an outage costs the same however many
commands wait. The other shards are not delayed by its pauses.
"""

import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import ClassVar, Final

from dref_django.backends.base import Backend
from dref_django.core.clock import clock
from dref_django.core.commands import Command, Reply
from dref_django.core.concurrency.backoff import Backoff

FIRST_PAUSE: Final = 0.1
LONGEST_PAUSE: Final = 1.0
"""The most seconds between two retries on one shard."""
TURN: Final = 0.5
"""Seconds for which a retry waits for its reply, and after which renewals and other shards get their turn.

It is shorter than the time that the shortest lease leaves for its renewal."""


@dataclass(slots=True, eq=False)
class Job:
    """A command that waits to be sent. Subclasses add what the command is made from."""

    name: str
    """The name that decides the shard."""
    is_retry: bool
    """Whether it has been sent before, or its shard has failed since it was queued."""
    until: float = field(init=False)
    """The time after which a failed command is given up."""


@dataclass(slots=True)
class _Shard[J: Job]:
    jobs: list[J] = field(default_factory=list)
    failures: int = 0
    """How many requests in a row have failed."""
    due_at: float = 0.0
    backoff: Backoff = field(default_factory=lambda: Backoff(FIRST_PAUSE, LONGEST_PAUSE))


class Backlog[J: Job](ABC):
    """The waiting commands of one kind for one backend.

    Any thread may add and list jobs, which takes no lock (see `LeaseRenewer`). The rest is for the renewal thread.
    """

    batch: ClassVar[int]
    """The most commands in one request."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._new: deque[J] = deque()
        self._shards: dict[object, _Shard[J]] = {}

    @abstractmethod
    def _command(self, job: J) -> Command:
        """Returns the command to send now. It must be safe to repeat."""

    @abstractmethod
    def _answered(self, job: J, reply: Reply, *, was_retry: bool) -> None:
        """Finishes a job whose command the backend has answered."""

    @abstractmethod
    def _worth_retrying(self, jobs: list[J], now: float, error: Exception) -> list[J]:
        """Returns the jobs to keep after their shard has failed with `error`, and gives up the others."""

    def _put(self, job: J, retry_for: float) -> None:
        job.until = clock() + retry_for
        self._new.append(job)

    def jobs(self) -> list[J]:
        """Returns all unfinished jobs. One that the renewal thread is moving to its shard may be listed twice."""
        jobs = list(self._new.copy())  # without the GIL, only the copy is atomic
        for shard in list(self._shards.values()):
            jobs.extend(shard.jobs)
        return jobs

    def due_in(self) -> float:
        """Returns the seconds until `send_due` has work, or infinity if nothing waits."""
        if self._new:
            return 0.0
        return min((shard.due_at for shard in self._shards.values()), default=math.inf) - clock()

    def send_due(self, time_limit: Callable[[], float]) -> bool:
        """Gives each shard whose pause is over one turn. Returns whether there was any.

        `time_limit` returns the seconds that a request may take.
        """
        for _ in range(len(self._new)):
            job = self._new[0]
            key = self._backend.shard(job.name)
            if key not in self._shards:
                self._shards[key] = _Shard()
            self._shards[key].jobs.append(job)
            self._new.popleft()  # last, so that `jobs` never misses it

        due = [(key, shard) for key, shard in self._shards.items() if shard.due_at <= clock()]
        for key, shard in sorted(due, key=lambda each: each[1].failures):
            self._take_turn(shard, time_limit())
            if not shard.jobs:
                del self._shards[key]
        return bool(due)

    def _take_turn(self, shard: _Shard[J], time_limit: float) -> None:
        ends = clock() + min(time_limit, TURN)
        while shard.jobs:
            is_answered = self._send(shard, time_limit)
            if not is_answered or clock() >= ends:
                return

    def _send(self, shard: _Shard[J], time_limit: float) -> bool:
        """Sends one request to the shard. Returns whether the backend has answered it."""
        chosen = slice(self.batch)
        if shard.failures:
            # Another job each time, so that one that the server always rejects does not block the rest.
            index = shard.failures % len(shard.jobs)
            chosen = slice(index, index + 1)
        jobs = shard.jobs[chosen]
        were_retries = [job.is_retry for job in jobs]
        if shard.failures or all(were_retries):
            time_limit = min(time_limit, TURN)
        for job in jobs:
            job.is_retry = True

        try:
            replies = self._backend.execute([self._command(job) for job in jobs], timeout=time_limit)
        except Exception as error:
            self._failed(shard, jobs, error)
            return False

        del shard.jobs[chosen]
        shard.failures = 0
        shard.backoff.reset()
        for job, reply, was_retry in zip(jobs, replies, were_retries, strict=True):
            self._answered(job, reply, was_retry=was_retry)
        return True

    def _failed(self, shard: _Shard[J], sent: list[J], error: Exception) -> None:
        """Pauses the shard, after the request with the jobs in `sent` has failed."""
        now = clock()
        shard.failures += 1
        shard.due_at = now + shard.backoff.next()
        for job in shard.jobs:
            job.is_retry = True
        shard.jobs = self._worth_retrying(shard.jobs, now, error)

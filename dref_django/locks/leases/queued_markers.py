"""The markers of `once` jobs that have succeeded while the backend was down.

The renewal thread keeps each job's lock, so that nobody runs the job again, and releases it once the marker is written.
"""

import logging
from dataclasses import dataclass, field
from typing import Final

from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import Delete, Reply, Write
from dref_django.core.concurrency.waker import Waker
lazy from dref_django.locks.handle import LockHandle

from .backlog import Backlog, Job

logger = logging.getLogger("dref_django")

MAX_MARKERS: Final = 10_000
"""The most markers that a failing shard keeps. A full Redis grants locks, but writes no marker."""


@dataclass(slots=True, eq=False)
class QueuedMarker(Job):
    write: Write
    """Safe to repeat, because it never replaces a marker."""
    held: "LockHandle"
    is_forgotten: bool = False
    """Whether `forget()` was called. The marker is then deleted instead, because an attempt may have written it."""
    is_deleting: bool = False
    """Whether the last command was that deletion."""
    deleted: Waker = field(default_factory=Waker)
    """Set when the backend has answered that deletion."""


class QueuedMarkers(Backlog[QueuedMarker]):
    batch = 1  # a batch may change only one slot, and one existing marker would reject all of it

    def add(self, held: LockHandle, marker: Write) -> None:
        self._put(QueuedMarker(marker.name, is_retry=True, write=marker, held=held), held.ttl)

    def forget(self, name: str) -> Waker | None:
        """Queues the deletion of the marker `name` instead of its write. Any thread may call it.

        Returns the event of that deletion, or None if the marker was not waiting.
        """
        for job in self.jobs():
            if job.name == name and not job.is_forgotten:
                job.is_forgotten = True
                return job.deleted
        return None

    def _command(self, job: QueuedMarker) -> Write | Delete:
        job.is_deleting = job.is_forgotten
        if job.is_deleting:
            return Delete(job.name, op=new_idempotency_key())
        return job.write

    def _answered(self, job: QueuedMarker, reply: Reply, *, was_retry: bool) -> None:
        if job.is_forgotten and not job.is_deleting:  # the marker was on its way when `forget()` was called
            self._put(job, job.held.ttl)
            return
        job.held.release_soon()
        if job.is_deleting:
            job.deleted.set()
        else:
            logger.info("dref: the success of once %r is now recorded", job.held.name)

    def _worth_retrying(self, jobs: list[QueuedMarker], now: float, error: Exception) -> list[QueuedMarker]:
        kept: list[QueuedMarker] = []
        for job in jobs:
            if job.until > now and job.held.remaining() > 0 and len(kept) < MAX_MARKERS:
                kept.append(job)
            else:
                job.held.retry_release()
                report_unrecorded(job.held, "the backend did not accept the write in time")
        return kept


def report_unrecorded(held: LockHandle, reason: str) -> None:
    logger.warning("dref: once %r has succeeded, but could not be recorded, so it may run again: %s", held.name, reason)

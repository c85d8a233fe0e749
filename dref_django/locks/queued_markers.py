"""The markers of `once` jobs that have succeeded while the backend was down.

The renewal thread keeps each job's lock, so that nobody runs the job again, and releases it once the marker is written.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from dref_django.core.commands import Reply, Write

from .backlog import Backlog, Job

if TYPE_CHECKING:
    from .handle import LockHandle

logger = logging.getLogger("dref_django")

MAX_MARKERS: Final = 10_000
"""The most markers that a failing shard keeps. A full Redis grants locks, but writes no marker."""


@dataclass(slots=True, eq=False)
class QueuedMarker(Job):
    write: Write
    """Safe to repeat, because it never replaces a marker."""
    held: LockHandle


class QueuedMarkers(Backlog[QueuedMarker]):
    batch = 1  # a batch may change only one slot, and one existing marker would reject all of it

    def add(self, held: LockHandle, marker: Write) -> None:
        self._put(QueuedMarker(marker.name, is_retry=True, write=marker, held=held), held.ttl)

    def _command(self, job: QueuedMarker) -> Write:
        return job.write

    def _answered(self, job: QueuedMarker, reply: Reply, *, was_retry: bool) -> None:
        job.held.release_soon()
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

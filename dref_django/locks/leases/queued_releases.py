"""The releases that the renewal thread sends for callers that cannot wait, or whose own release has failed.

A late release cannot free a newer lease: every acquisition has a new owner, and queues its releases only when it ends.
"""

import logging
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final

from dref_django.core.commands import Release, Reply
from dref_django.exceptions import DRefError, OutcomeUnknown, Unavailable

from .backlog import Backlog, Job, _Shard

logger = logging.getLogger("dref_django")

EXTRA_TIME: Final = 300.0
"""Seconds for which a release is retried beyond its lease's `ttl`. Raft and PostgreSQL extend leases after outages."""
MAX_HELD: Final = 100_000
"""The most releases that a failing shard keeps for callers that it had answered."""
MAX_DOUBTFUL: Final = 10_000
"""The most doubtful releases that it keeps besides. The oldest are kept: only the first request can get a lock."""


@dataclass(slots=True, eq=False)
class QueuedRelease(Job):
    release: Release
    queued_at: float
    """When `release.keep` began to count, on the backend's monotonic clock."""
    is_doubtful: bool
    """Whether the caller never got an answer. Each failed attempt during an outage can add such a release."""
    delays_exit: bool
    """Whether the exit sends it, if it is younger than TIMEOUT."""
    if_gone: Callable[[], None] | None
    """Called if the first attempt finds no lease to release. A retry proves nothing: the first may have applied."""


class QueuedReleases(Backlog[QueuedRelease]):
    batch = 500

    def add(
        self,
        release: Release,
        if_gone: Callable[[], None] | None = None,
        *,
        ttl: float = 0.0,
        is_retry: bool = False,
        is_doubtful: bool = False,
        delays_exit: bool = True,
    ) -> None:
        queued_at = self._backend.clock.monotonic()
        job = QueuedRelease(release.name, is_retry, release, queued_at, is_doubtful, delays_exit, if_gone)
        self._put(job, ttl + EXTRA_TIME)

    def before_exit(self) -> list[Release]:
        """Returns the releases that the exit waits for: the untried ones, and recent ones that `delays_exit` names."""
        recently = self._backend.clock.monotonic() - self._backend.params.timeout
        jobs = [job for job in self.jobs() if not job.is_retry or (job.delays_exit and job.queued_at > recently)]
        return [self._command(job) for job in jobs]

    def _command(self, job: QueuedRelease) -> Release:
        if not job.release.keep:
            return job.release
        waited = self._backend.clock.monotonic() - job.queued_at
        return replace(job.release, keep=max(job.release.keep - int(waited * 1e6), 0))

    def _answered(self, job: QueuedRelease, reply: Reply, *, was_retry: bool) -> None:
        if job.if_gone is not None and not was_retry and not reply.existed:
            job.if_gone()

    def _failed(self, shard: _Shard[QueuedRelease], sent: list[QueuedRelease], error: Exception) -> None:
        """Gives up the doubtful releases of a name that the server rejects, which would delay those of other names."""
        suspect = sent[0]
        was_sent_alone = len(sent) == 1  # a batch's error does not say whose it is
        is_given_up = was_sent_alone and suspect.is_doubtful and _is_rejection(error)
        if is_given_up:
            for job in shard.jobs:
                if job.is_doubtful and job.name == suspect.name:
                    job.until = -math.inf
        super()._failed(shard, sent, error)
        if is_given_up:  # the server is up, so the next release needs no pause
            shard.backoff.reset()
            shard.due_at = 0.0

    def _worth_retrying(self, jobs: list[QueuedRelease], now: float, error: Exception) -> list[QueuedRelease]:
        held = [job for job in jobs if job.until > now and not job.is_doubtful]
        doubtful = [job for job in jobs if job.until > now and job.is_doubtful]
        kept = held[:MAX_HELD] + doubtful[:MAX_DOUBTFUL]
        if len(kept) < len(jobs):
            logger.warning("dref: %d leases could not be released and will expire: %s", len(jobs) - len(kept), error)
        return kept


def _is_rejection(error: Exception) -> bool:
    """Whether the server has answered with an error that no outage causes."""
    return isinstance(error, DRefError) and not isinstance(error, Unavailable | OutcomeUnknown)

"""Keeps the result of a row's own increment, so that a page that counts a visit neither reads nor watches the counter.

Only a row that a query has loaded alone keeps such a sum. It shows it for as long as a list shows what it has read.
"""

from typing import NamedTuple

from django.db import models

from dref_django.core.hooks.call_chain import blocks
from dref_django.locks.handle import last_grant, unreleased
from dref_django.streams.hub import Hub


class Sum(NamedTuple):
    """The result of an increment. `read`, `until` and `grant` mean the same as in `batched_reads.Value`."""

    hub: Hub
    name: str
    total: int
    version: int
    read: int
    until: float
    grant: object

    def is_current(self, hub: Hub, name: str) -> bool:
        """Whether a page may show this sum as the value of the ref `name`."""
        if hub is not self.hub or name != self.name:  # after a fork, or with another primary key or namespace
            return False
        if name in hub.entries:  # a watched copy is kept up to date, and a live block compares versions with it
            return False
        if self.grant is not last_grant.get() or unreleased.get() or blocks():
            return False
        return not hub.recent.outdates(name, self.read) and hub.backend.clock.monotonic() < self.until

    def keep_for_outage(self) -> None:
        """Makes a shown sum the last known value. Sums that no page shows must not displace the values of lists."""
        last_known = self.hub.last_known
        if self.name not in last_known:  # otherwise the increment has updated it
            last_known.put(self.name, self.total, None, self.hub.backend.clock.monotonic(), self.version)


def sums_of(row: models.Model | None) -> dict[str, Sum] | None:
    """Returns the row's sums by field name, or None unless a query has loaded the row alone."""
    if row is None:
        return None
    peers = getattr(row._state, "ref_peers", None)
    if not peers or peers.is_list:
        return None
    sums: dict[str, Sum] = peers.sums
    return sums

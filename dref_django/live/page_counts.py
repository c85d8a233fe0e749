"""Counts the live pages that this process serves, for metrics: `counts("default").sockets`."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from dref_django.core.process import lifecycle

lazy from .page.connection import PageConnection


class Counts(NamedTuple):
    """Statistics of one backend's live pages in this process. A project's own Channels consumers are not counted."""

    sockets: int
    """Connected pages, over websockets or Server-Sent Events."""
    subscriptions: int
    """Names and prefixes that they watch and logs that they follow, counted for each page."""
    rooms: int
    """Rooms that they are in, counted for each page."""
    slow: int
    """Pages with a whole WINDOW of unacknowledged data. Until they catch up, only their newest values are kept."""
    dropped: Mapping[str, int]
    """Pages that the server has disconnected since the process started, by the protocol's error code."""
    lag: float | None
    """Seconds from the last change until it was ready to be sent, including any offset between the backend's clock and
    this machine's. None before the first change."""


@dataclass(eq=False, slots=True)
class Tally:
    """Statistics of the live pages on one backend. Each field is changed and copied atomically, so needs no lock."""

    pages: "set[PageConnection]" = field(default_factory=set)
    dropped: Counter[str] = field(default_factory=Counter)
    lag: float | None = None
    lagging: dict[object, str] = field(default_factory=dict)
    """The health check's message for each table whose live columns are behind."""


tallies: Final[defaultdict[str, Tally]] = defaultdict(Tally)
"""The running counts by backend alias. They are kept when the alias gets another backend."""


def counts(alias: str) -> Counts:
    """Returns statistics of the live pages that are connected to this process, for one backend.

    A page counts only for the backend that its connection serves, even if it also watches others. Pages that only poll
    are not counted. Does no I/O, and takes microseconds per page.
    """
    tally = tallies[alias]
    pages = list(tally.pages)
    return Counts(
        sockets=len(pages),
        subscriptions=sum(page.subscriptions for page in pages),
        rooms=sum(page.rooms for page in pages),
        slow=sum(page.is_slow for page in pages),
        dropped=dict(tally.dropped),
        lag=tally.lag,
    )


lifecycle.register(lifecycle.Stage.LIVE, after_fork=tallies.clear)

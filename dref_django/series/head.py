"""The head of a series: the entry that every write changes. It lists the resolutions and each process's last write.

Processes of two releases may declare different resolutions. Each writes all that the head lists, so that every
resolution has every value.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from dref_django.core.commands import Data

from .pages import SIZE, damaged, decoded, entry_name
from .spans import DAY, Resolution

FORMAT: Final = 1
GRACE: Final = 7 * DAY
"""Seconds for which a resolution is still written after the last process has declared it: a deploy may be undone."""
MOST_RECEIPTS: Final = 512


class ListedResolution(NamedTuple):
    """One resolution as a time series stores it: a bucket length (`step`) and its retention (`keep`), in seconds.

    The timestamps `declared` and `since` are in seconds since 1970.
    """

    step: int
    keep: int
    declared: int
    """The last day on which a process has confirmed that it declares this resolution."""
    since: int
    """The time before which this resolution lacks values, because it was added later. 0 if it lacks none."""
    is_filled: bool
    """Whether `writing.fill` has copied the earlier values from other resolutions into this one."""

    def complete_from(self, now: int) -> int:
        return max(self.since, now - self.keep)


class Receipt(NamedTuple):
    """The record of a process's last write to a series. If the reply is lost, it proves that the write was applied.

    Further writes by other processes leave it in place, as long as the head has room for it.
    """

    writer: bytes
    delta: int
    serial: int


def head_name(series: str) -> str:
    return entry_name(series, "head")


@dataclass(slots=True)
class Head:
    serial: int = 0
    """The number of writes so far."""
    forgotten: int = 0
    """The serial of the newest receipt that was dropped to make room."""
    first: int | None = None
    """The time of the oldest value that was ever added."""
    kept: list[ListedResolution] = field(default_factory=list)
    receipts: list[Any] = field(default_factory=list)
    """The fields of one `Receipt` per writer, the newest first."""

    @classmethod
    def of(cls, series: str, data: Data | None) -> Head:
        match None if data is None else decoded(head_name(series), data):
            case None:
                return cls()
            case [number, int(serial), int(forgotten), first, list(kept), list(receipts)] if number == FORMAT:
                return cls(serial, forgotten, first, [ListedResolution(*each) for each in kept], receipts)
        raise damaged(head_name(series))

    def stored(self) -> list[Any]:
        return [FORMAT, self.serial, self.forgotten, self.first, [[*each] for each in self.kept], self.receipts]

    @property
    def ttl(self) -> int:
        """The ttl in seconds of the series' head entry, long enough to outlast all buckets that are written now."""
        return max(each.keep + SIZE * each.step for each in self.kept) + GRACE

    def steps(self) -> dict[int, int]:
        """Returns {bucket length: retention} for the series' resolutions, both in seconds."""
        return {each.step: each.keep for each in sorted(self.kept)}

    def is_ready_for(self, resolutions: Iterable[Resolution], now: int) -> bool:
        """Whether the series stores all these (bucket length, retention) pairs, backfilled and not about to expire."""
        ready = {(each.step, each.keep) for each in self.kept if each.is_filled and each.declared + GRACE // 2 > now}
        return ready.issuperset(resolutions)

    def sources_of(self, step: int) -> list[ListedResolution]:
        """Returns the resolutions whose buckets can be summed into buckets of `step` seconds, and need no backfill."""
        return [each for each in self.kept if each.is_filled and step % each.step == 0]

    def declare(self, resolutions: Iterable[Resolution], now: int) -> None:
        """Adds new resolutions (bucket length and retention) to the series, and drops those that nobody needs."""
        today = now - now % DAY
        kept = {(each.step, each.keep): each for each in self.kept}
        for resolution in resolutions:
            if (known := kept.get(resolution)) is None:
                kept[resolution] = ListedResolution(
                    *resolution, today, self._since(resolution.step, now), self.first is None
                )
            elif known.declared < today:
                kept[resolution] = known._replace(declared=today)
        wanted = [each for each in kept.values() if each.declared + GRACE >= today]
        self.kept = sorted(each for each in kept.values() if each in wanted or _has_more(each, wanted, now))

    def _since(self, step: int, now: int) -> int:
        since = min((each.complete_from(now) for each in self.sources_of(step)), default=now + 1)
        return 0 if self.first is None or since <= self.first else since + -since % step

    def receipt_of(self, writer: bytes) -> Receipt | None:
        return next((Receipt(*each) for each in self.receipts if each[0] == writer), None)

    def sign(self, writer: bytes, delta: int) -> None:
        self.serial += 1
        self.receipts = [[writer, delta, self.serial], *(each for each in self.receipts if each[0] != writer)]
        if len(self.receipts) > MOST_RECEIPTS:
            self.forgotten = Receipt(*self.receipts.pop()).serial


def _has_more(old: ListedResolution, wanted: list[ListedResolution], now: int) -> bool:
    """Whether the resolution `old` is still needed, because it has older totals than all the `wanted` resolutions.

    Totals count only within the longest retention in `wanted`. A wanted resolution counts only once it is backfilled.
    """
    needed = max(old.complete_from(now), now - max((each.keep for each in wanted), default=old.keep))
    return not any(each.is_filled and each.complete_from(now) <= needed for each in wanted)

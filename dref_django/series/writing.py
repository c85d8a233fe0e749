"""The flows that change a stored series.

A write reads the head and its pages, merges, and replaces them in one compare-and-set batch. So all resolutions have a
value or none has, and a batch that arrives late fails, since the head has changed.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final

from dref_django.backends.flows import Flow, Pause
from dref_django.core.commands import Read, Reply, Status, Write
from dref_django.core.concurrency.backoff import Backoff
from dref_django.core.concurrency.waker import Waker
from dref_django.exceptions import Conflict, OutcomeUnknown

from .buckets import Bucket, merged
from .head import Head, ListedResolution, head_name
from .pages import SIZE, SeriesPage, packed, pages_between, replacement, slots_of, unpacked
from .spans import Resolution

ATTEMPTS: Final = 200
"""The most attempts at one compare-and-set. Each failure means that another process has succeeded."""
PAGES_PER_READ: Final = 200


class Unprovable(OutcomeUnknown):
    """Raised if the reply to a time series write was lost, and it is too late to tell whether the write was applied.

    So many other processes have written since then that the series' head has dropped the record of that write.
    """


@dataclass(slots=True)
class Delta:
    """Totals that are added to a series together and exactly once. `buckets` is keyed by Unix time in seconds."""

    writer: bytes
    number: int
    buckets: dict[int, Bucket]
    sent_as: int | None = None
    """The head's serial in the first attempt whose outcome is unknown."""
    too_old: int = 0
    """How many of its values no resolution keeps any more."""


def write(series: str, declared: Collection[Resolution], delta: Delta, now: int, most: int) -> Flow[Head]:
    """Adds a batch of totals (`delta`) to the series, in up to `most` attempts, and returns the series' head.

    After an error other than `Unprovable`, call it again with the same delta. It is not added twice.
    """
    steps = dict(sorted(declared))
    attempts = AttemptLimit(series, most)
    while True:
        yield from attempts.next()
        changes = _by_page(series, steps, delta, now)
        read, *pages = yield [Read(head_name(series)), *(Read(page.name) for page in changes)]
        head = Head.of(series, read.data)
        if _has_arrived(delta, head):
            return head
        head.declare(declared, now)
        if head.steps() != steps:  # another release has other resolutions
            steps = head.steps()
            changes = _by_page(series, steps, delta, now)
            pages = yield from read_pages(list(changes))
        if delta.buckets:
            head.first = min(*delta.buckets, now if head.first is None else head.first)
        head.sign(delta.writer, delta.number)
        batch = [replacement(head_name(series), read, head.stored(), head.ttl)]
        for (page, buckets), stored in zip(changes.items(), pages, strict=True):
            slots = slots_of(page, stored.data)
            for place, bucket in buckets.items():
                slots[place] = packed(merged(unpacked(slots[place]), bucket))
            batch.append(replacement(page.name, stored, slots, page.end + steps[page.step] - now))
        before, delta.sent_as = delta.sent_as, delta.sent_as or head.serial
        try:
            if (yield from _is_applied(batch)):
                return head
        except OutcomeUnknown:
            continue
        delta.sent_as = before


def _by_page(series: str, steps: dict[int, int], delta: Delta, now: int) -> dict[SeriesPage, dict[int, Bucket]]:
    changes: dict[SeriesPage, dict[int, Bucket]] = {}
    delta.too_old = 0
    for second, bucket in delta.buckets.items():
        is_kept = False
        for step, keep in steps.items():
            number, place = divmod(second // step, SIZE)
            if (page := SeriesPage(series, step, number)).end + keep > now:
                buckets = changes.setdefault(page, {})
                buckets[place], is_kept = merged(buckets.get(place), bucket), True
        delta.too_old += 0 if is_kept else bucket[0]
    return changes


def _has_arrived(delta: Delta, head: Head) -> bool:
    if delta.sent_as is None:
        return False
    receipt = head.receipt_of(delta.writer)
    if receipt is None and head.forgotten >= delta.sent_as:
        raise Unprovable(
            "A reply was lost, and too many other processes have written since then to tell whether the write was "
            "applied."
        )
    return receipt is not None and receipt.delta == delta.number


def adopt(series: str, declared: Collection[Resolution], now: int) -> Flow[Head]:
    """Adapts the stored series to a changed `keep` option, filling new resolutions from existing buckets.

    Any process may do this, or continue where another has stopped.
    """
    head = yield from change_head(series, lambda head: head.declare(declared, now))
    unfilled = [each for each in head.kept if not each.is_filled and (each.step, each.keep) in declared]
    for kept in unfilled:
        for page in pages_between(series, kept.step, max(now - kept.keep, head.first or 0), now + kept.step):
            yield from fill(page, kept, head.sources_of(kept.step), now)
    done = {(each.step, each.keep) for each in unfilled}

    def mark(head: Head) -> None:
        head.kept = [each._replace(is_filled=True) if (each.step, each.keep) in done else each for each in head.kept]

    return (yield from change_head(series, mark))


def fill(page: SeriesPage, kept: ListedResolution, sources: Sequence[ListedResolution], now: int) -> Flow[None]:
    """Computes the buckets in one entry of a series (`page`) from the shorter buckets of `sources`.

    It also extends the entry's ttl to the retention of its resolution, `kept`. Other processes may add to the entry
    meanwhile. So the entry is read before the sources: if it is unchanged at the end, the sources had no value that was
    written later. Of two versions of one bucket, the one with the higher count is complete.
    """
    ttl = page.end + kept.keep - now
    attempts = AttemptLimit(page.series)
    while True:
        yield from attempts.next()
        read: Reply = yield Read(page.name)
        before = slots_of(page, read.data)
        slots = before.copy()
        for source in sources:
            if source.step != page.step:
                start, end = max(page.start, now - source.keep), min(page.end, now + page.step)
                sums: dict[int, Bucket] = {}
                for second, bucket in (yield from read_buckets(page.series, source.step, start, end)):
                    place = (second - page.start) // page.step
                    sums[place] = merged(sums.get(place), bucket)
                for place, bucket in sums.items():
                    if slots[place] is None or slots[place][0] < bucket[0]:
                        slots[place] = packed(bucket)
        if slots == before and (read.left is None or read.left >= ttl * 1_000_000):
            return
        if (yield from _is_applied([replacement(page.name, read, slots, ttl)])):
            return


def change_head(series: str, change: Callable[[Head], None]) -> Flow[Head]:
    attempts = AttemptLimit(series)
    while True:
        yield from attempts.next()
        read: Reply = yield Read(head_name(series))
        head = Head.of(series, read.data)
        before = head.stored()
        change(head)
        if head.stored() == before:
            return head
        command = replacement(head_name(series), read, head.stored(), head.ttl)
        if (yield from _is_applied([command])):
            return head


def read_pages(pages: Sequence[SeriesPage]) -> Flow[list[Reply]]:
    replies: list[Reply] = []
    for start in range(0, len(pages), PAGES_PER_READ):
        replies += yield [Read(page.name) for page in pages[start : start + PAGES_PER_READ]]
    return replies


def read_buckets(series: str, step: int, start: int, end: int) -> Flow[list[tuple[int, Bucket]]]:
    """Returns the non-empty buckets that overlap the time from `start` to `end`, each with its first second."""
    pages = pages_between(series, step, start, end)
    return [
        (second, bucket)
        for page, read in zip(pages, (yield from read_pages(pages)), strict=True)
        for second, slot in zip(range(page.start, page.end, step), slots_of(page, read.data), strict=True)
        if start - step < second < end and (bucket := unpacked(slot))
    ]


def _is_applied(batch: list[Write]) -> Flow[bool]:
    replies: list[Reply] = yield batch
    return all(reply.status is Status.APPLIED for reply in replies)


class AttemptLimit:
    """Limits the attempts of a compare-and-set loop, and pauses between them."""

    def __init__(self, series: str, most: int = ATTEMPTS) -> None:
        self._series, self._most, self._made = series, most, 0
        self._backoff = Backoff(0.002, 0.1)

    def next(self) -> Flow[None]:
        """Pauses before each attempt to write the series, except the first. Raises `Conflict` if none is left."""
        if self._made == self._most:
            raise Conflict(
                f"Writing the series {self._series!r} conflicted with other processes {self._most} times in a row."
            )
        if self._made:
            yield Pause(self._backoff.next(), Waker())
        self._made += 1

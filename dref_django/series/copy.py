"""Copies series to another backend, while workers add to them on both sides.

As with counters, the target gets what the source has gained since the last pass. Beside each page it keeps the source's
page as it was copied last, and both change in one batch. So a page that is copied again adds nothing.
"""

from typing import Final

from dref_django.backends.flows import Flow
from dref_django.core.commands import Read, Row, Status
from dref_django.core.names import GROUP_SEPARATOR

from .buckets import growth, merged
from .head import Head
from .pages import SeriesPage, packed, page_named, replacement, series_of, slots_of, unpacked
from .writing import AttemptLimit, change_head

COPIED: Final = GROUP_SEPARATOR + "copied"
"""The suffix of the target's entry that holds a series page as it was last copied."""


def is_copied_page(name: str) -> bool:
    return name.endswith(COPIED) and series_of(name) is not None


def merge(series: str, row: Row, *, overwrite: bool) -> Flow[None]:
    """Merges `row`, one entry of a time series, into the backend that `dref copy` writes to.

    With `overwrite`, the first copy of a page of buckets replaces the target's whole page instead of adding to it.
    """
    if (page := page_named(row.name)) is not None:
        yield from _merge_page(page, row, overwrite)
        return
    theirs = Head.of(series, row.data)

    def unite(head: Head) -> None:
        # A resolution that the source lacks does not get its values, until a process that declares it fills it again.
        kept = {(each.step, each.keep): each._replace(is_filled=False) for each in head.kept}
        head.kept = sorted((kept | {(each.step, each.keep): each for each in theirs.kept}).values())
        head.first = min((first for first in (head.first, theirs.first) if first is not None), default=None)
        head.serial += 1  # notifies open charts; the head sorts after its pages, so they are copied already

    yield from change_head(series, unite)


def _merge_page(page: SeriesPage, row: Row, overwrite: bool) -> Flow[None]:
    now = slots_of(page, row.data)
    attempts = AttemptLimit(page.series)
    ttl = -(-(row.left or 0) // 1_000_000)
    while True:
        yield from attempts.next()
        own, copied = yield [Read(page.name), Read(page.name + COPIED)]
        slots = slots_of(page, None if overwrite and copied.data is None else own.data)
        before = slots_of(page, None if own.data is None else copied.data)
        for place, slot in enumerate(now):
            bucket = unpacked(slot)
            gained = bucket and growth(unpacked(before[place]), bucket)
            if gained:
                slots[place] = packed(merged(unpacked(slots[place]), gained))
                before[place] = slot
        replies = yield [replacement(page.name, own, slots, ttl), replacement(page.name + COPIED, copied, before, ttl)]
        if all(reply.status is Status.APPLIED for reply in replies):
            return

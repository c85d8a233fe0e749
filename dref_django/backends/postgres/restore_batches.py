"""Sends the batches of a restore, which begin with a `Check` of its marker, as the fast statements for bulk changes.

If a condition does not hold, the statement fails as a whole, and `dref_batch()` then finds the proper replies. That
leaves an error in the server's log, and would end a joined transaction. So only restores do this, where it is rare.
"""

from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from typing import Final

from dref_django.backends.contents import MARKERS
from dref_django.core.commands import ABSENT, Check, Command, Reply, Status, Write

from .statements import BULK, Answer, BatchStatement, Rows, load, usual_batch

CHECK: Final = load("restore_check")
FAIL_IF_PRESENT: Final = " AND ('dref: the restore keeps ' || CASE WHEN existed THEN name END)::boolean IS TRUE"
"""Continues `RETURNING ... existed`. For an absent ref, the text is NULL, and the cast succeeds."""


def restore_statement(space: str, commands: Sequence[Command], now: int | None) -> BatchStatement | None:
    """Returns the fast statement for a restore's Writes, Writes of absent refs, or Deletes; None for other batches."""
    marker, *changes = commands
    if not (isinstance(marker, Check) and marker.expect and marker.name.startswith(MARKERS) and changes):
        return None
    if_absent = [replace(each, expect=None) for each in changes if isinstance(each, Write) and each.expect == ABSENT]
    only_missing = len(if_absent) == len(changes)
    bulk = usual_batch(space, if_absent if only_missing else changes, now)
    if bulk is None or marker.name in bulk.params[1]:
        return None

    def read(rows: Rows) -> Answer:
        replies, events = bulk.read(rows)
        return [Reply(Status.APPLIED, None, marker.expect, None, True), *replies], events

    _, names, *others = bulk.params  # `unnest` fills the other arrays with NULL
    params = (space, [*names, marker.name], *others, marker.name, marker.expect)
    return BatchStatement(_checked(bulk.sql, len(bulk.params), only_missing), params, read, fails_if_refused=True)


@cache
def _checked(sql: str, count: int, only_missing: bool) -> str:
    checked = BULK[sql].format(check=CHECK.format(name=count + 1, version=count + 2))
    return checked.rstrip() + FAIL_IF_PRESENT if only_missing else checked

"""Keeps a move from overwriting or deleting a value that was changed in the target, too."""

from collections.abc import Sequence
from dataclasses import replace

from dref_django.backends import Backend
from dref_django.core.commands import Add, Delete, Read, Reply, Write
from dref_django.core.names import HISTORY_SUFFIX
from dref_django.core.reserved import GroupKind, group_of
from dref_django.series.pages import series_of

from .entries import is_of_move
from .receipts import Receipts

type Change = Add | Write | Delete


class Conflicts:
    """Finds the values that have changed on both sides since they were last copied.

    Two servers' clocks cannot tell which change is newer, so the target keeps its value. Such a value gets no new
    receipt, so each pass finds it again until both sides agree.
    """

    def __init__(self, target: Backend, receipts: Receipts) -> None:
        self._target = target
        self._receipts = receipts
        self.names: set[str] = set()

    def filter(self, changes: Sequence[Change]) -> list[Change]:
        """Returns the changes to send, as compare-and-set, and adds the names of conflicting ones to `names`.

        It also leaves out a change that the target has made as well.
        """
        compared = [each.name for each in changes if self._may_conflict(each)]
        if not compared:
            return list(changes)
        found = dict(zip(compared, self._target.execute([Read(name) for name in compared]), strict=True))
        allowed: list[Change] = []
        conflicting = []
        for change in changes:
            if isinstance(change, Add) or change.name not in found:
                allowed.append(change)
            elif not self._receipts.has_own_change(change.name, found[change.name]):
                allowed.append(replace(change, expect=found[change.name].expected_version))
            elif not _agree(change, found[change.name]):
                conflicting.append(change.name)
        if conflicting:
            self._receipts.verify(conflicting)
            self.names.update(conflicting)
        return allowed

    def _may_conflict(self, change: Change) -> bool:
        """Whether the change replaces one of the site's values. For histories and records, the last change wins."""
        name = change.name
        if isinstance(change, Add) or (self._receipts.overwrites and name not in self._receipts.copied):
            return False
        if name.endswith(HISTORY_SUFFIX) or is_of_move(name) or series_of(name) is not None:
            return False
        return group_of(name).kind is GroupKind.VALUE


def _agree(change: Write | Delete, found: Reply) -> bool:
    if isinstance(change, Delete):
        return found.data is None
    return change.data == found.data and (change.ttl is None) == (found.left is None)

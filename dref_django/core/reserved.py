"""The table of the groups in which we store records of our own. Backups, copies and health ask it what an entry is."""

from __future__ import annotations

from enum import Enum, auto
from typing import Final, NamedTuple

from .names import GROUP_SEPARATOR, RESERVED


class Kind(Enum):
    VALUE = auto()
    """The site would miss it. Backups and copies take it along."""
    RECORD = auto()
    """Backups and copies take it along, but a store that has only these is empty: they are written into any store."""
    LOCAL = auto()
    """It describes one store or its running processes, and is neither copied nor replaced."""


class Group(NamedTuple):
    kind: Kind
    uses_codec: bool = False
    """Whether its bytes depend on the setting CODEC."""


REFS: Final = Group(Kind.VALUE, uses_codec=True)
"""For the project's own names."""

STORE: Final = "dref.store"
"""The group in which a store describes itself."""

GROUPS: Final = {
    "dref.backup": Group(Kind.LOCAL),
    "dref.doctor": Group(Kind.LOCAL),
    "dref.echoes": Group(Kind.LOCAL),
    "dref.election": Group(Kind.LOCAL),
    "dref.fields": Group(Kind.RECORD),
    "dref.health": Group(Kind.LOCAL),
    "dref.limit": Group(Kind.LOCAL),  # Redis does not list these, so no back end takes them along
    "dref.log": Group(Kind.VALUE, uses_codec=True),
    "dref.logs": Group(Kind.LOCAL),  # logs and consumers register themselves
    "dref.logs.consumed": Group(Kind.LOCAL),
    "dref.mirror": Group(Kind.LOCAL),
    "dref.once": Group(Kind.VALUE, uses_codec=True),
    "dref.partitions": Group(Kind.LOCAL),
    "dref.presence": Group(Kind.LOCAL),
    "dref.rollout": Group(Kind.VALUE, uses_codec=True),
    "dref.schedules": Group(Kind.RECORD, uses_codec=True),
    "dref.series": Group(Kind.VALUE),
    STORE: Group(Kind.LOCAL),
}
"""By the group's name, up to its first colon."""


def group_of(name: str) -> Group:
    """The row for a stored name. A group that a later release has added counts as refs, so that no backup drops it."""
    if not name.startswith(RESERVED) or GROUP_SEPARATOR not in name:
        return REFS
    group = name.partition(GROUP_SEPARATOR)[0].partition(":")[0]
    return GROUPS.get(group.rstrip(".0123456789"), REFS)  # a sharded store has `dref.store.1` and so on

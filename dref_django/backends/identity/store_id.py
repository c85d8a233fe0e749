"""The id by which a store is recognised. Its entries are integers, so they do not depend on the codec."""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple

from dref_django.backends.recipes import pages
from dref_django.core.commands import ABSENT, OP_ID_SIZE, Add, Read, Reply, Scan, Status, Write
from dref_django.core.names import grouped
from dref_django.core.reserved import STORE, GroupKind, group_of
from dref_django.exceptions import DRefError

if TYPE_CHECKING:
    from dref_django.backends.base import Backend

GROUP: Final = STORE
ID: Final = grouped("id", GROUP)
CONTINUES: Final = grouped("continues.", GROUP)
"""Followed by the id of a store whose place this one has taken on purpose. The value is this store's id."""
REPLACED: Final = grouped("replaced.", GROUP)
"""Followed by this store's id. The value is the id that a running process saw here before."""
PARTS: Final = 64
"""A sharded store's id is the XOR of this many entries in different slots, so it changes if one shard is lost."""
FIRST_NAMES: Final = 1000
"""More entries than a store without values has."""
_SHARDED: Final = (ID, *(grouped("id", f"{GROUP}.{part}") for part in range(1, PARTS)))


class StoreId(NamedTuple):
    id: int
    version: int
    """Changes when running processes should read their copies again."""


def label(store_id: int) -> str:
    return f"{store_id:016x}"


def identify(backend: Backend) -> StoreId:
    """Reads the store's id. A store that has none gets one."""
    parts = _read_parts(backend)
    return _combined([_create(backend, name) if part.data is None else part for name, part in parts.items()])


def has_id(backend: Backend) -> bool:
    return backend.execute([Read(ID)])[0].data is not None


def lineage(backend: Backend) -> list[int]:
    """The ids of the store and of all stores that it continues; empty if it has no id. Writes nothing."""
    parts = list(_read_parts(backend).values())
    if any(part.data is None for part in parts):
        return []
    own = _combined(parts).id
    rows = (row for page in pages(backend, Scan(CONTINUES, values=True)) for row in page)
    return [own, *(int(row.name.removeprefix(CONTINUES), 16) for row in rows if row.data == own)]


def inherit(backend: Backend, ids: Iterable[int]) -> None:
    """Records that the store takes the place of these stores, and makes running processes refresh their copies."""
    own = identify(backend).id
    for former in set(ids) - {own}:
        backend.execute([Write(CONTINUES + label(former), own, op=secrets.token_bytes(OP_ID_SIZE))])
    backend.execute([Add(ID, 0, secrets.randbits(63), op=secrets.token_bytes(OP_ID_SIZE))])


def continues(backend: Backend, own: int, former: int) -> bool:
    """Whether the store, whose id is `own`, is the store `former` or has taken its place on purpose."""
    return own == former or backend.execute([Read(CONTINUES + label(former))])[0].data == own


def note_replaced(backend: Backend, own: int, former: int) -> None:
    """Tells later processes of the loss, also where no database remembers the store."""
    backend.execute([Write(REPLACED + label(own), former, ABSENT, op=secrets.token_bytes(OP_ID_SIZE))])


def replaced(backend: Backend, own: int) -> int | None:
    """The id that `note_replaced` has recorded."""
    (reply,) = backend.execute([Read(REPLACED + label(own))])
    return reply.data if isinstance(reply.data, int) else None


def holds_values(backend: Backend, timeout: float | None = None) -> bool:
    """Looks at the first names only."""
    (reply,) = backend.execute([Scan(limit=FIRST_NAMES)], timeout=timeout)
    return any(group_of(row.name).kind is GroupKind.VALUE for row in reply.page)


def _read_parts(backend: Backend) -> dict[str, Reply]:
    if backend.slot(ID) is None:
        (reply,) = backend.execute([Read(ID)])
        if backend.slot(ID) is None:  # the first batch may have shown that there are slots
            return {ID: reply}
    return dict(zip(_SHARDED, backend.execute([Read(name) for name in _SHARDED]), strict=True))


def _create(backend: Backend, name: str) -> Reply:
    """If another process was faster, the reply has that process's number."""
    number = secrets.randbits(63)
    (reply,) = backend.execute([Write(name, number, ABSENT, op=secrets.token_bytes(OP_ID_SIZE))])
    return reply._replace(data=number) if reply.status is Status.APPLIED else reply


def _combined(parts: list[Reply]) -> StoreId:
    store_id = 0
    for part in parts:
        if not isinstance(part.data, int):
            raise DRefError(f"The id of the store is damaged: an entry of the group {GROUP!r} is not an integer.")
        store_id ^= part.data
    return StoreId(store_id, parts[0].version)

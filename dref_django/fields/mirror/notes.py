"""Notes in the store that explain why a ref has less than its mirrored column, where versions cannot.

A ref has at most one note. Its integer is:

- the version of a column that was found ahead. The column stays ahead although the ref is changed again;
- 0 when the row was deleted. An older column has come back from a dump, so the deletion must not be mirrored;
- the negative version of a value with a time to live. Its end is no loss, even when the store has forgotten the ref.

A counter that counts down has more than its column after a loss, which looks like an ordinary increment once it is
changed again. So its column's version also stands in a second entry, "falling".
"""

from __future__ import annotations

import hashlib
from typing import Final

from dref_django.backends.recipes import new_idempotency_key
from dref_django.core.commands import RETENTION, Read, Reply, Write
from dref_django.core.names import grouped

GROUP: Final = "dref.mirror"
LIFE: Final = 30 * 86_400_000_000
"""Microseconds for which notes and reports outlast the last flusher."""


def digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def entry(kind: str, subject: str) -> str:
    return grouped(f"{kind}.{digest(subject)}", GROUP)


def read(name: str) -> Read:
    return Read(entry("note", name))


def ahead(name: str, version: int) -> Write:
    return _write(name, version, LIFE)


def read_falling(name: str) -> Read:
    return Read(entry("falling", name))


def falling(name: str, version: int) -> Write:
    return Write(entry("falling", name), version, ttl=LIFE, op=new_idempotency_key())


def row_deleted(name: str) -> Write:
    """It is needed only while the store remembers the deletion. Afterwards the column's version is the higher one."""
    return _write(name, 0, RETENTION)


def expires(name: str, version: int, left: int) -> Write:
    return _write(name, -version, left + LIFE)


def says_ahead(note: Reply, version: int) -> bool:
    return note.data == version or (note.data == 0 and note.version > version)


def says_expired(note: Reply, version: int) -> bool:
    return isinstance(note.data, int) and note.data < 0 and -note.data >= version


def is_fresh(note: Reply, version: int) -> bool:
    """Whether `ahead` need not be written again yet."""
    return note.data == version and (note.left or 0) > LIFE // 2


def _write(name: str, data: int, ttl: int) -> Write:
    return Write(entry("note", name), data, ttl=ttl, op=new_idempotency_key())

"""Records a recovery from data loss, so that a repeated `dref restore` continues it after the loss is cleared.

Without the record, the second run would be a rollback: it would overwrite the restored values with those of the file.
"""

import json
from typing import Final, NamedTuple

from dref_django.backends.contents import MARKERS
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core.commands import Delete, Read, Reply, Write
from dref_django.core.names import grouped
lazy from dref_django.backends.base import Backend

from .damage import DAMAGE
lazy from .comparison import Loss

RECORD: Final = grouped("recovery.1", MARKERS)
LIFE: Final = 86_400_000_000
"""Microseconds for which the record outlasts the first restore that finishes."""
READS: Final = (Read(RECORD), Read(DAMAGE))


class Recovery(NamedTuple):
    lost: int
    """The id of the store that had the values."""
    store: int
    """The id of the store that gets them back. It equals `lost` if that store was only damaged."""
    damage: int
    """The version of the entry that records the damage, or 0. A different version means a different loss."""
    began: int
    """The server's time when the recovery began. It also identifies the recovery."""


def from_replies(loss: Loss | None, record: Reply, damage: Reply) -> Recovery | None:
    """Returns the recorded recovery from data loss, or None. If `loss` is given, only a recovery from it counts.

    `record` and `damage` are the replies to `READS`.
    """
    if not isinstance(record.data, bytes):
        return None
    recovery = Recovery(**json.loads(record.data))
    if loss is not None and (recovery.store, recovery.damage) != (loss.found, _version(damage)):
        return None
    return recovery


def find(backend: Backend, loss: Loss | None) -> Recovery | None:
    """Returns the recorded recovery from data loss, or else a new one if there is a `loss`. Writes nothing.

    If `loss` is given, a recovery from a different loss does not count.
    """
    record, damage = backend.execute(READS)
    recorded = from_replies(loss, record, damage)
    if recorded is not None or loss is None:
        return recorded
    return Recovery(loss.expected, loss.found, _version(damage), max(backend.server_times()))


def begin(backend: Backend, recovery: Recovery) -> None:
    """Records that a recovery from data loss has begun.

    The record does not expire until `finish` is called, because an interrupted restore may be repeated much later.
    """
    data = json.dumps(recovery._asdict()).encode()
    if backend.execute([Read(RECORD)])[0].data != data:
        backend.execute([Write(RECORD, data, op=new_idempotency_key())])


def finish(backend: Backend) -> None:
    """Makes the record of a recovery from data loss expire after `LIFE`. Repeating the restore does not extend that."""
    (record,) = backend.execute([Read(RECORD)])
    if record.data is not None and record.left is None:
        backend.execute([Write(RECORD, record.data, record.version, LIFE, new_idempotency_key())])


def end(backend: Backend) -> bool:
    """Deletes the record that a recovery from data loss is under way, and returns whether there was one."""
    if backend.execute([Read(RECORD)])[0].data is None:
        return False
    backend.execute([Delete(RECORD, op=new_idempotency_key())])
    return True


def _version(reply: Reply) -> int:
    return 0 if reply.data is None else reply.version

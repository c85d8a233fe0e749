"""Decides which entries a backup or a copy includes, and reads and writes them in bulk."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, cast

from dref_django.backends import Backend
from dref_django.backends.contents import MARKERS, Contents, all_rows
from dref_django.backends.flows import pages
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.backends.identity import damage
from dref_django.core.commands import ABSENT, Add, Data, Read, Row, Scan, Status, Write
from dref_django.core.names import COPIED_SUFFIX, GROUP_SEPARATOR, grouped
from dref_django.core.reserved import FIELDS, GroupKind, group_of
from dref_django.exceptions import DRefError, InvalidValue
from dref_django.logs import backup
from dref_django.logs.pages import LogPage, log_of, open_name
from dref_django.logs.restore import is_record_of_move
from dref_django.refs import bulk
from dref_django.refs.base import BaseRef
from dref_django.refs.declared import known_ref
from dref_django.schedules import states, wakeups
from dref_django.series.copy import is_copied_page

type Progress = Callable[[str, int], None]
"""A callback that gets what is being done (such as "saved") and the number of entries so far. It is called often."""

_OWNERS: Final = grouped("owner/", FIELDS)
"""The prefix of the entries that record which database owns this store's ref field values."""
RECEIPT_SUFFIX: Final = GROUP_SEPARATOR + MARKERS + COPIED_SUFFIX
"""The suffix of the entries of `receipts.py`. It makes their names reserved."""
_INTERVENTIONS: Final = grouped(states.GROUP, states.GROUP)
_WAKEUPS: Final = (_INTERVENTIONS, grouped(wakeups.RECENT, states.GROUP))


class TransferRefused(DRefError):
    """Raised when a backup, restore or copy stops or does not start because it could do harm. The message says why."""


class EmptySource(TransferRefused):
    """There is nothing to save or copy, which usually means that the settings name the wrong store."""


def is_portable(name: str) -> bool:
    if group_of(name).kind is GroupKind.LOCAL:
        return False
    return not (name.startswith(_OWNERS) or is_of_move(name) or name in _WAKEUPS)


def is_of_move(name: str) -> bool:
    """Whether the entry is one of `dref copy`'s own records of what it has copied."""
    return name.endswith(RECEIPT_SUFFIX) or is_copied_page(name) or is_record_of_move(name)


def declaration(name: str, *aliases: str) -> BaseRef[Any] | None:
    """Returns this process's ref object called `name`, or None. Tries the backends in `aliases` in order."""
    return next((ref for alias in aliases if (ref := known_ref(name, alias)) is not None), None)


def portable_rows(backend: Backend, *, values: bool) -> Iterator[Row]:
    """Yields the entries that a backup or copy includes. It reads in chunks, so they are not a consistent snapshot."""
    return (row for row in all_rows(backend.execute, values=values) if is_portable(row.name))


def is_empty(backend: Backend) -> bool:
    """Whether the store has no user data. Logs without events do not count: consumers write them into any store."""
    damage.repair_listing(backend)
    rows = portable_rows(backend, values=False)
    return all(group_of(row.name).kind is GroupKind.RECORD or _is_of_unused_log(backend, row) for row in rows)


def _is_of_unused_log(backend: Backend, row: Row) -> bool:
    if (log := log_of(row.name)) is None:
        return False
    return row.name != open_name(log) or is_unused_log(backend, log)


def is_unused_log(backend: Backend, log: str) -> bool:
    (reply,) = backend.execute([Read(open_name(log))])
    try:
        return reply.data is None or not LogPage.of(log, reply.data).last
    except InvalidValue:
        return False


@contextmanager
def portable_contents(backend: Backend) -> Iterator[Contents]:
    """Provides the entries to back up or copy, as a consistent snapshot if possible. Each log is always consistent."""
    # A project's subclass may change names or values in `send`, which its parent's `read_contents` would bypass.
    nearest = next(vars(each) for each in type(backend).__mro__ if vars(each).keys() & {"send", "read_contents"})
    with backend.read_contents() if "read_contents" in nearest else Backend.read_contents(backend) as contents:
        rows = (row for row in contents.rows if is_portable(row.name))
        execute = partial(backend.execute, now=contents.time)
        yield contents._replace(rows=rows if contents.is_one_moment else _with_whole_logs(execute, rows))


def _with_whole_logs(execute: backup.Execute, rows: Iterator[Row]) -> Iterator[Row]:
    for log, together in backup.by_log(rows):
        yield from together if log is None else backup.whole(execute, log, together)


def apply(backend: Backend, batch: Sequence[bulk.Change]) -> None:
    for command, reply in zip(batch, bulk.apply(backend, batch), strict=True):
        if reply.status not in (Status.APPLIED, Status.ABORTED):
            raise DRefError(f"{backend.params.setting} refused to change {command.name!r} ({reply.status.name}).")


def check_no_evictions(target: Backend, before: Mapping[str, int]) -> None:
    if target.evictions() != before:
        raise TransferRefused(
            "The target's server has evicted keys in the meantime, so refs may be missing there. Free some memory on "
            "that server."
        )


def copy_owners(source: Backend, target: Backend) -> None:
    """Tells the target which database the values of ref fields belong to, unless it has an owner of its own."""
    for page in pages(source, Scan(_OWNERS, values=True)):
        for row in page:
            bulk.apply(target, [Write(row.name, cast("Data", row.data), ABSENT, op=new_idempotency_key())])


def wake_schedulers(backend: Backend) -> None:
    """Makes running schedulers read the states of their schedules again."""
    bulk.apply(backend, [Add(_INTERVENTIONS, 1, op=new_idempotency_key())])

"""Defines what every command does: the state machine of the memory and raft backends, the model for Redis and SQL.

`Store.apply(commands, now)` returns one reply per command, and the events of this step: notices for watchers, wakes for
waiters. It has no clock and does no I/O. `now` (microseconds) is an argument, so equal calls lead to equal states.

The main rules:

- A new version is max(last version + 1, now), so versions rise across deletion, re-creation and restarts.
- An expired entry counts as absent, at version + 1, even while it waits for garbage collection. Deleted and expired
  entries are kept for `RETENTION`, so that versions do not fall when the clock is set back. Those of `Take` are
  not: anybody may cause new ones, and nobody compares their versions.
- An expired lease is free. The first waiter of its queue may take it.
"""

import heapq
from collections.abc import Callable, Iterable, Sequence
from itertools import islice
from typing import Final, NamedTuple

from dref_django.core.commands import (
    ABSENT,
    BATCH_BYTES,
    INT_MAX,
    INT_MIN,
    KEEP,
    MAX_NUMBER,
    NUMBER_SIZE,
    RETENTION,
    RING_SIZE,
    SINCE,
    Acquire,
    Add,
    AddWithin,
    Append,
    Break,
    Check,
    Command,
    Data,
    Delete,
    Expire,
    Find,
    Inspect,
    LeaseInfo,
    Notice,
    Read,
    Release,
    Renew,
    Reply,
    Row,
    Scan,
    ScanLeases,
    Splice,
    Status,
    Take,
    Wake,
    Write,
    check_batch,
    notice_of,
)

from .leases import Lease
from .sliding_window import take
from .sorted_names import SortedNames
from .splices import apply_splice

VERSION: Final = 2
"""The version of the command set, and of the rules here, in `leases.py` and in `sliding_window.py`.

The nodes of an embedded cluster apply the same commands and must come to the same state, also while two releases run
side by side. So a release that adds a command (`commands.SINCE`) or changes what one does raises this number, and a
`Store` of an older version keeps the older rule.
"""

Event = Notice | Wake

READS = (Read, Check, Find, Scan, Inspect, ScanLeases)
"""Commands that change nothing."""

SWEEP = 2
"""The most names that one `apply` checks for old entries and leases, so that garbage collection makes no call slow."""


class Mark(NamedTuple):
    """An idempotency key that an entry remembers, with the version that its command created and the command's result.

    `result` is the reply's data. If the reply had none, it is 1 if a value existed before, else 0.
    """

    op: bytes
    version: int
    result: int


class Entry(NamedTuple):
    """What is stored under a name. Never changed in place, so that a failed batch can put the old entries back."""

    data: Data | None
    """The stored value, or None if it was deleted."""
    version: int
    deadline: int | None
    """When the entry expires, in microseconds. For a deleted entry, the time of its deletion."""
    ring: tuple[Mark, ...]
    retention: int = RETENTION
    """Microseconds for which the entry is kept after its deadline."""


class View(NamedTuple):
    """An entry as commands see it at one moment: once it has expired, it has no data."""

    data: Data | None
    version: int
    left: int | None
    ring: tuple[Mark, ...]


class Image(NamedTuple):
    """A snapshot of a whole store, as plain values that later commands do not change."""

    entries: dict[str, Entry]
    leases: list[Lease]
    sweeps: list[tuple[int, str]]


NEVER = View(None, 0, None, ())


class Failed(Exception):
    """Raised when a command of an atomic batch fails with `reply`, so that the whole batch is undone."""

    def __init__(self, reply: Reply) -> None:
        self.reply = reply


def needed_version(commands: Iterable[Command]) -> int:
    """Returns the lowest version of the command set (`VERSION`) that has all of these commands."""
    return max((SINCE.get(type(command), 1) for command in commands), default=1)


class Store:
    def __init__(self, version: int = VERSION) -> None:
        self.version = version
        self.take_retention = 0
        """The `retention`, in microseconds, of entries that `Take` writes from now on. Others get `RETENTION`."""
        self._entries: dict[str, Entry] = {}
        self._names = SortedNames()  # for Scan
        self._leases: dict[str, Lease] = {}
        self._lease_names = SortedNames()
        self._sweeps: list[tuple[int, str]] = []  # heap of (time, name): when `sweep` checks a name; each name once
        self._swept_later: set[str] = set()  # the names in that heap
        self._unfinished: dict[str, Entry | None] = {}
        """Entries that the running batch replaced. A task's time limit may interrupt `apply` anywhere; see `dump`."""
        self._events: list[Event] = []  # of the running batch

    def apply(self, commands: Sequence[Command], now: int) -> tuple[list[Reply], list[Event]]:
        """Applies a batch in one atomic step. Raises ValueError if the commands may not be in one batch."""
        check_batch(commands)
        self._unfinished, self._events = {}, []
        replies: list[Reply] = []
        for command in commands:
            try:
                replies.append(_RULES[type(command)](self, command, now))
            except Failed as failure:
                self._undo()
                return _aborted(commands, len(replies), failure), []
        self._unfinished = {}
        self.sweep(now)
        return replies, self._events

    def query(self, commands: Sequence[Command], now: int) -> list[Reply]:
        """Runs read-only commands (`READS`) and returns their replies. Changes nothing, and collects no garbage."""
        replies: list[Reply] = []
        for command in commands:
            if not isinstance(command, READS):
                raise ValueError(f"{type(command).__name__} changes something: use apply()")
            try:
                replies.append(_RULES[type(command)](self, command, now))
            except Failed as failure:
                return _aborted(commands, len(replies), failure)
        return replies

    # --- for the replicated store of the raft backend --------------------------------------------------------------

    def expires_between(self, names: Iterable[str], since: int, now: int) -> bool:
        """Whether an entry, a lease or a lease's waiter under one of `names` expires after `since` and up to `now`."""
        for name in names:
            entry, lease = self._entries.get(name), self._leases.get(name)
            if entry is not None and entry.deadline is not None and since < entry.deadline <= now:
                return True
            if lease is not None and lease.expires_between(since, now):
                return True
        return False

    def extend_leases(self, before: int, now: int) -> None:
        """Extends the leases that were in use when an outage began at `before`; see `Lease.extended`."""
        for name, lease in self._leases.items():
            if lease.queue or lease.deadline > before:  # most are released, and only wait for garbage collection
                self._leases[name] = lease.extended(before, now)

    def leases_in_use(self, now: int) -> list[Lease]:
        """Returns the leases that have a holder or a queue."""
        return [lease for lease in self._leases.values() if lease.queue or (lease.owner and lease.deadline > now)]

    def unrenewed(self, since: int, now: int) -> list[Lease]:
        """Returns the held leases that were last acquired, renewed or extended no later than `since`."""
        return [lease for lease in self._leases.values() if lease.is_unrenewed(since, now)]

    def release_owned_by(self, owners: str, now: int) -> list[Event]:
        """Releases the leases and queue places of all clients whose id begins with `owners`. Returns whom to wake."""
        events: list[Event] = []
        for name, lease in list(self._leases.items()):
            for owner in lease.owners():
                if owner.startswith(owners):
                    events += self.apply([Release(name, owner)], now)[1]
        return events

    def next_sweep(self) -> int | None:
        """Returns the time at which `sweep` next has garbage to check, or None if nothing is scheduled."""
        return self._sweeps[0][0] if self._sweeps else None

    def size(self) -> int:
        """Returns the number of entries and leases, including those that wait for garbage collection."""
        return len(self._entries) + len(self._leases)

    def is_empty(self) -> bool:
        return not self._entries and not self._leases

    def dump(self) -> Image:
        """Returns the store's contents, without the changes that an interrupted batch made to entries."""
        entries = dict(self._entries)
        for name, entry in self._unfinished.items():
            if entry is None:
                entries.pop(name, None)
            else:
                entries[name] = entry
        return Image(entries, list(self._leases.values()), sorted(self._sweeps))

    @classmethod
    def load(cls, image: Image, version: int = VERSION) -> Store:
        """Returns a new store with the contents of `image`, a result of `dump`."""
        store = cls(version)
        store._entries = dict(image.entries)
        store._names = SortedNames(store._entries)
        store._leases = {lease.name: lease for lease in image.leases}
        store._lease_names = SortedNames(store._leases)
        store._sweeps = sorted(image.sweeps)
        store._swept_later = {name for _, name in store._sweeps}
        return store

    # --- entries ------------------------------------------------------------------------------------------------

    def _view(self, name: str, now: int) -> View:
        entry = self._entries.get(name)
        if entry is None:
            return NEVER
        data, version, deadline, ring, retention = entry
        if deadline is None:
            return View(data, version, None, ring)
        if deadline > now and data is not None:
            return View(data, version, deadline - now, ring)
        if deadline + retention <= now:
            return NEVER
        return View(None, version if data is None else version + 1, None, ring)

    def _put(self, name: str, entry: Entry) -> None:
        old = self._entries.get(name)
        self._unfinished[name] = old
        if old is None:
            self._names.add(name)
        self._entries[name] = entry
        if entry.deadline is not None:
            self._sweep_at(entry.deadline + entry.retention, name)

    def _undo(self) -> None:
        for name, entry in self._unfinished.items():
            if entry is None:
                self._forget(name)
            else:
                self._entries[name] = entry
        self._unfinished = {}

    def _forget(self, name: str) -> None:
        del self._entries[name]
        self._names.remove(name)

    def _sweep_at(self, time: int, name: str) -> None:
        if name not in self._swept_later:
            self._swept_later.add(name)
            heapq.heappush(self._sweeps, (time, name))

    def sweep(self, now: int, limit: int = SWEEP) -> None:
        """Collects garbage: checks up to `limit` names that are due, and removes their entries and leases if those are
        deleted, expired or unused, and past their retention."""
        for _ in range(limit):
            if not self._sweeps or self._sweeps[0][0] > now:
                return
            _, name = heapq.heappop(self._sweeps)
            self._swept_later.discard(name)
            entry = self._entries.get(name)
            if entry is not None and entry.deadline is not None:
                if entry.deadline + entry.retention <= now:
                    self._forget(name)
                else:
                    self._sweep_at(entry.deadline + entry.retention, name)
            lease = self._leases.get(name)
            if lease is not None:
                if lease.is_forgotten(now):
                    del self._leases[name]
                    self._lease_names.remove(name)
                else:
                    self._sweep_at(lease.last_use() + RETENTION, name)

    def _read(self, command: Read, now: int) -> Reply:
        view = self._view(command.name, now)
        if command.known is not None and command.known == view.version:
            return Reply(Status.UNCHANGED, None, view.version, view.left, view.data is not None)
        return _current(Status.APPLIED, view)

    def _check(self, command: Check, now: int) -> Reply:
        view = self._view(command.name, now)
        _expect(view, command.expect)
        return Reply(Status.APPLIED, None, view.version, view.left, view.data is not None)

    def _write(self, command: Write, now: int) -> Reply:
        view = self._view(command.name, now)
        _expect(view, command.expect)
        data = command.data
        if isinstance(data, Splice):
            if not isinstance(view.data, bytes):
                raise Failed(_current(Status.WRONG_KIND, view))
            try:
                data = apply_splice(view.data, data)
            except ValueError:
                raise Failed(_current(Status.WRONG_KIND, view)) from None
        return self._change(command, view, data, _deadline(command.ttl, view, now), now)

    def _add(self, command: Add, now: int) -> Reply:
        view = self._view(command.name, now)
        if isinstance(view.data, bytes):
            raise Failed(_current(Status.WRONG_KIND, view))
        total = (command.initial if view.data is None else view.data) + command.amount
        if not INT_MIN <= total <= INT_MAX:
            raise Failed(_current(Status.OVERFLOW, view))
        return self._change(command, view, total, _deadline(KEEP, view, now), now, total)

    def _add_within(self, command: AddWithin, now: int) -> Reply:
        view = self._view(command.name, now)
        if not isinstance(view.data, int) or not command.allows(view.data, view.left):
            raise Failed(_current(Status.CONFLICT, view))
        return self._add(Add(command.name, command.amount, op=command.op), now)

    def _delete(self, command: Delete, now: int) -> Reply:
        view = self._view(command.name, now)
        _expect(view, command.expect)
        if view.data is None:
            return Reply(Status.APPLIED, None, view.version)
        return self._change(command, view, None, now, now)

    def _expire(self, command: Expire, now: int) -> Reply:
        view = self._view(command.name, now)
        if view.data is None:
            raise Failed(_current(Status.CONFLICT, view))
        return self._change(command, view, view.data, _deadline(command.ttl, view, now), now)

    def _append(self, command: Append, now: int) -> Reply:
        view = self._view(command.name, now)
        if view.data is None:
            raise Failed(_current(Status.OVERFLOW, view))
        if isinstance(view.data, int) or len(view.data) < NUMBER_SIZE:
            raise Failed(_current(Status.WRONG_KIND, view))
        number = int.from_bytes(view.data[:NUMBER_SIZE], "big") + 1
        if number > MAX_NUMBER:
            raise Failed(_current(Status.WRONG_KIND, view))
        if len(view.data) + len(command.record) > command.max_size:
            raise Failed(_current(Status.OVERFLOW, view))
        data = number.to_bytes(NUMBER_SIZE, "big") + command.record + view.data[NUMBER_SIZE:]
        return self._change(command, view, data, _deadline(KEEP, view, now), now, number)

    def _take(self, command: Take, now: int) -> Reply:
        view = self._view(command.name, now)
        try:
            remaining, wait, data, deadline = take(view.data, command.cost, command.windows, now)
        except ValueError:
            raise Failed(_current(Status.WRONG_KIND, view)) from None
        if wait:
            raise Failed(Reply(Status.OVERFLOW, remaining, left=wait))
        self._put(command.name, Entry(data, max(view.version + 1, now), deadline, view.ring, self.take_retention))
        return Reply(Status.APPLIED, remaining)

    def _change(
        self,
        command: Write | Add | Delete | Expire | Append,
        view: View,
        data: Data | None,
        deadline: int | None,
        now: int,
        result: int | None = None,
    ) -> Reply:
        """Stores `data` as a new version, and adds a notice for watchers. `result` is the data of the reply."""
        version, existed = max(view.version + 1, now), view.data is not None
        number = data if isinstance(data, int) else result
        ring = view.ring
        if command.op:
            ring = (*ring[-(RING_SIZE - 1) :], Mark(command.op, version, int(existed) if result is None else result))
        self._put(command.name, Entry(data, version, deadline, ring))
        left = None if data is None or deadline is None else deadline - now
        reply = Reply(Status.APPLIED, result, version, left, existed)
        self._events.append(notice_of(command, reply, view.version, number))
        return reply

    def _find(self, command: Find, now: int) -> Reply:
        for mark in self._view(command.name, now).ring:
            if mark.op == command.op:
                return Reply(Status.APPLIED, mark.result, mark.version, None, True)
        return Reply(Status.NOT_FOUND)

    def _scan(self, command: Scan, now: int) -> Reply:
        rows: list[Row] = []

        def collect(name: str) -> int:
            view = self._view(name, now)
            if view.data is None:
                return 0
            size = 8 if isinstance(view.data, int) else len(view.data)
            rows.append(Row(name, view.version, size, view.left, view.data if command.values else None))
            return size if command.values else 0

        cursor = _page(self._names, command, collect)
        return Reply(Status.APPLIED, page=tuple(rows), cursor=cursor)

    # --- leases -------------------------------------------------------------------------------------------------

    def _lease_command(self, command: Acquire | Renew | Release | Break, now: int) -> Reply:
        lease = self._leases.get(command.name)
        if lease is None or lease.is_forgotten(now):
            if not isinstance(command, Acquire):
                return Reply(Status.LOST if isinstance(command, Renew) else Status.APPLIED)
            if lease is None:
                self._lease_names.add(command.name)
            lease = Lease(command.name)
        lease, reply, wakes = lease.apply(command, now)
        self._leases[command.name] = lease
        self._events.extend(wakes)
        self._sweep_at(lease.last_use() + RETENTION, command.name)
        return reply

    def _inspect(self, command: Inspect, now: int) -> Reply:
        lease = self._leases.get(command.name)
        info = lease.info(now) if lease is not None else None
        return Reply(Status.NOT_FOUND) if info is None else Reply(Status.APPLIED, token=info.token, lease=info)

    def _scan_leases(self, command: ScanLeases, now: int) -> Reply:
        rows: list[LeaseInfo] = []

        def collect(name: str) -> int:
            info = self._leases[name].info(now)
            if info is None:
                return 0
            rows.append(info)
            return len(info.meta) + sum(map(len, info.waiters))

        cursor = _page(self._lease_names, command, collect)
        return Reply(Status.APPLIED, page=tuple(rows), cursor=cursor)


def _page(names: SortedNames, command: Scan | ScanLeases, collect: Callable[[str], int]) -> str:
    """Passes each name of one page of a scan to `collect`. Returns the next cursor, or "" at the end.

    `collect` returns how many bytes it has added to the page, which ends at `BATCH_BYTES`.
    """
    page = list(islice(names.under(command.prefix, command.after), command.limit))
    size = 0
    for name in page:
        size += collect(name)
        if size >= BATCH_BYTES:
            return name
    return page[-1] if len(page) == command.limit else ""


def _aborted(commands: Sequence[Command], place: int, failure: Failed) -> list[Reply]:
    """Returns the replies to an atomic batch whose command at index `place` failed: all others are ABORTED."""
    replies = [Reply(Status.ABORTED)] * len(commands)
    replies[place] = failure.reply
    return replies


def _current(status: Status, view: View) -> Reply:
    return Reply(status, view.data, view.version, view.left, view.data is not None)


def _expect(view: View, expect: int | None) -> None:
    if expect is None:
        return
    fits = view.data is None if expect == ABSENT else view.data is not None and view.version == expect
    if not fits:
        raise Failed(_current(Status.CONFLICT, view))


def _deadline(ttl: object, view: View, now: int) -> int | None:
    if isinstance(ttl, int):
        return now + ttl
    if ttl is KEEP and view.left is not None:
        return now + view.left
    return None


_RULES: dict[type, Callable[..., Reply]] = {
    Read: Store._read,
    Check: Store._check,
    Write: Store._write,
    Add: Store._add,
    AddWithin: Store._add_within,
    Delete: Store._delete,
    Expire: Store._expire,
    Append: Store._append,
    Take: Store._take,
    Find: Store._find,
    Scan: Store._scan,
    Acquire: Store._lease_command,
    Renew: Store._lease_command,
    Release: Store._lease_command,
    Break: Store._lease_command,
    Inspect: Store._inspect,
    ScanLeases: Store._scan_leases,
}

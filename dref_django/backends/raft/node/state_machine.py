"""The replicated state machine: a store per key prefix, the clients' sessions, the cluster's version and its clock.

Every node applies the same entries in the same order and has the same state after each. So nothing here reads a clock:
the leader stamps each entry with its time, and the machine's time is the latest stamp. Kinds of entries:

- BATCH: requests, each with the commands of one client. A repeated request gets the reply that its session has stored.
  All requests that reach the leader together go through log and disk as one entry.
- OPEN, CLOSE: a session begins (its id is the entry's index, so it is never used twice), or ends because its process
  has ended. CLOSE releases the session's locks, and its requests that are still in flight change nothing.
- LEAD: the first entry of a new leader, whose clock may be far ahead. Every lease gets its whole time again, as nobody
  could renew it meanwhile (see `inherited_leases.py`), and the jump in time ends no session. The very first LEAD sets
  `cluster_id`, which watchers receive as the epoch.
- RENAME: the cluster gets a new id, since it was recovered without its majority and may lack writes.
- TIME: moves time on and collects garbage. The leader proposes it when something is due.
- VERSION: from here on commands and rules of this version apply. All members must know them (`versions.py`).

Nodes of two releases may apply one log. A node must not skip an entry that it cannot apply, because its state would
diverge: `apply` raises `CannotApply`, and the node stops. The leader checks each request before proposing it
(`checked`), so this happens only on a node whose release is older than the cluster's version.

Reads do not go through the log: see `query`.
"""

import io
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Any, Final, NamedTuple

import msgpack

from dref_django.backends.raft.encoding import UnknownKind, decode_commands, encode_replies
from dref_django.backends.raft.requests import Answer, BatchRequest
from dref_django.core.commands import RETENTION, Add, Append, Command, Reply, Scan, ScanLeases, Write, check_batch
from dref_django.core.names import grouped
from dref_django.core.store.leases import Lease, Waiter
from dref_django.core.store.store import READS, VERSION, Entry, Event, Image, Mark, Store, needed_version
from dref_django.exceptions import DRefError

from .sessions import Sessions

SWEEP: Final = 1000
"""Maximum names that the garbage collection of one TIME entry checks per space (key prefix)."""
PIECE: Final = 256 << 10
"""Approximate bytes of a snapshot that are encoded in one step."""
BOOKKEEPING: Final = tuple(
    grouped("", f"dref.{group}")
    for group in ("store", "doctor", "election", "partitions", "presence", "schedules", "fields", "mirror")
)
"""Prefixes of the entries that a site writes just by running. They do not count as values."""


class Kind(IntEnum):
    BATCH = 0
    OPEN = 1
    CLOSE = 2
    LEAD = 3
    TIME = 4
    RENAME = 5
    VERSION = 6


class ApplyResult(NamedTuple):
    answer: Answer
    """DONE, EXPIRED or FORGOTTEN."""
    result: bytes = b""
    """The encoded replies; for OPEN, the session's id."""
    events: Sequence[tuple[str, Sequence[Event]]] = ()
    """Pairs of a space and its events."""


class CannotApply(DRefError):
    """This node cannot apply what the cluster has committed, and must stop. Nothing is lost."""


class UpgradeNeeded(CannotApply):
    """The cluster uses a newer version of the store's commands and rules than this release of dref_django knows."""

    def __init__(self, version: int, known: int) -> None:
        super().__init__(
            f"The cluster uses version {version} of the protocol, and this release of dref_django only supports up to "
            f"version {known}. This process cannot host the node. Nothing is lost: install the later release (again) "
            "on this host, and the node will resume."
        )


class SnapshotError(Exception):
    """The bytes are not a valid snapshot of the state machine."""


def batch_entry(now: int, requests: Iterable[BatchRequest]) -> bytes:
    packed: bytes = msgpack.packb((Kind.BATCH, now, *requests))
    return packed


def plain_entry(kind: Kind, now: int, argument: int | str = 0) -> bytes:
    """Encodes a Raft log entry without client commands, such as one that only advances the time. `argument` is a
    session id (CLOSE), a cluster id (RENAME; for LEAD, used if there is none yet) or a version of the store's commands
    (VERSION)."""
    packed: bytes = msgpack.packb((kind, now, argument))
    return packed


def only_reads(commands: Sequence[Command]) -> bool:
    return all(isinstance(command, READS) for command in commands)


def stores_value(commands: Sequence[Command]) -> bool:
    return any(isinstance(each, (Write, Add, Append)) and not each.name.startswith(BOOKKEEPING) for each in commands)


class Capture(NamedTuple):
    """A copy of the state machine for a snapshot. It can be encoded while further Raft log entries are applied."""

    head: tuple[int, int, str]
    """Version, time and cluster id."""
    sessions: list[tuple[Any, ...]]
    spaces: dict[str, Image]

    def encode(self, rest: Callable[[], None] = lambda: None) -> bytes:
        """Encodes the snapshot. Calls `rest` after each piece, so that the caller can let other threads run."""
        data = io.BytesIO()  # grows without copying its whole content
        for piece in self._pieces():
            data.write(piece)
            rest()
        return data.getvalue()

    def _pieces(self) -> Iterator[bytes]:
        packer = msgpack.Packer(autoreset=False)
        for part in self._parts():
            packer.pack(part)
            if len(packer.getbuffer()) >= PIECE:
                yield packer.bytes()
                packer.reset()
        yield packer.bytes()

    def _parts(self) -> Iterator[object]:
        yield (*self.head, len(self.sessions), len(self.spaces))
        yield from self.sessions
        for space, image in self.spaces.items():
            yield (space, len(image.entries), len(image.leases), len(image.sweeps))
            for name, entry in image.entries.items():
                yield (name, *(entry[:-1] if entry.retention == RETENTION else entry))  # version 1 has no such field
            yield from image.leases
            yield from image.sweeps


class StateMachine:
    def __init__(self, known_version: int = VERSION) -> None:
        """Creates an empty state. `known_version` is the latest version of the store's commands this node knows."""
        self.known_version = known_version
        self.version = 1
        """The version of commands and rules in effect; the same on all nodes."""
        self.now = 0
        """The state machine's time in microseconds: the latest timestamp of an entry."""
        self.cluster_id = ""
        self.has_values = False
        """Whether a value was stored since the last restore, or was in that snapshot. Not replicated."""
        self._spaces: dict[str, Store] = {}
        self._sessions = Sessions()
        self._led_at = 0  # the time of the last LEAD; not replicated, so after a restore it is the snapshot's time

    def apply(self, index: int, data: bytes, checked: Sequence[Sequence[Command]] = ()) -> list[ApplyResult]:
        """Applies a log entry, and returns its results: one per request for BATCH, otherwise one. The leader passes the
        commands that it has already decoded as `checked`.

        Raises `CannotApply`.
        """
        try:
            kind, stamp, *rest = msgpack.unpackb(data, use_list=False)
            before, self.now = self.now, max(self.now, stamp)
            if kind == Kind.BATCH:
                return [
                    self._request(BatchRequest(*fields), checked[place] if checked else None)
                    for place, fields in enumerate(rest)
                ]
            return [self._plain(Kind(kind), index, before, rest[0])]
        except (ValueError, TypeError, IndexError, msgpack.UnpackException) as error:
            raise CannotApply(
                f"Entry {index} of the cluster's log cannot be read by this release of dref_django ({error}). This "
                "process cannot host the node. Nothing is lost: install the release that the other hosts run."
            ) from error

    def _plain(self, kind: Kind, index: int, before: int, argument: Any) -> ApplyResult:
        match kind:
            case Kind.OPEN:
                self._sessions.open(index, self.now)
                return ApplyResult(Answer.DONE, msgpack.packb(index))
            case Kind.CLOSE:
                return ApplyResult(Answer.DONE, events=self._close(argument))
            case Kind.LEAD:
                self.cluster_id = self.cluster_id or str(argument)
                self._led_at = self.now
                for store in self._spaces.values():
                    store.extend_leases(before, self.now)
                self._sessions.extend(before, self.now)
                self._collect()
            case Kind.RENAME:
                self.cluster_id = str(argument)
            case Kind.TIME:
                self._collect()
            case Kind.VERSION:
                if argument > self.known_version:
                    raise UpgradeNeeded(argument, self.known_version)
                self.version = max(self.version, argument)
                for store in self._spaces.values():
                    store.version = self.version
        return ApplyResult(Answer.DONE)

    def _request(self, request: BatchRequest, commands: Sequence[Command] | None) -> ApplyResult:
        if commands is None:
            commands = decode_commands(request.commands)
            if (needed := needed_version(commands)) > self.version:
                raise ValueError(f"a command needs version {needed}, but the cluster uses version {self.version}")
        session = self._sessions.use(request.session, self.now)
        if session is None:
            return ApplyResult(Answer.EXPIRED)
        session.done_below(request.floor)
        if (known := session.answer(request.number)) is not None:
            return ApplyResult(*known)
        store = self._spaces.get(request.space) or Store(self.version)
        store.take_retention = 0 if request.now is None else RETENTION  # TIME sweeps by the real clock, not a test's
        replies, events = store.apply(commands, self.now if request.now is None else request.now)
        self._spaces.setdefault(request.space, store)
        self.has_values = self.has_values or stores_value(commands)
        result = encode_replies(replies)
        session.record(request.number, result)
        session.note_holders(request.space, commands)
        return ApplyResult(Answer.DONE, result, ((request.space, events),) if events else ())

    def _close(self, session_id: int) -> list[tuple[str, Sequence[Event]]]:
        session = self._sessions.close(session_id)
        events: list[tuple[str, Sequence[Event]]] = []
        for space, owners in [] if session is None else sorted(session.holders):
            if (store := self._spaces.get(space)) is not None:
                events.append((space, store.release_owned_by(owners, self.now)))
        return events

    def _collect(self) -> None:
        self._sessions.expire(self.now)
        for space, store in list(self._spaces.items()):
            store.sweep(self.now, SWEEP)
            if store.is_empty():
                del self._spaces[space]

    # --- called by the leader -----------------------------------------------------------------------------------

    def checked(self, encoded: bytes) -> tuple[list[Command], int]:
        """Decodes a batch. Returns its commands, and the version of the command set that the cluster needs for them.

        If that exceeds `self.version`, the commands must not be proposed.
        For a command that this release does not know, it returns no commands and a version above `known_version`.
        Raises ValueError if `encoded` is not a valid batch in any version.
        """
        try:
            commands = decode_commands(encoded)
        except UnknownKind:
            return [], self.known_version + 1
        check_batch(commands)
        return commands, needed_version(commands)

    def query(self, space: str, commands: Sequence[Command], now: int) -> list[Reply]:
        """Returns the replies to read-only commands. `now` must not be before the machine's time."""
        return (self._spaces.get(space) or Store(self.version)).query(commands, now)

    def expires_between(self, space: str, commands: Sequence[Command], now: int) -> bool:
        """Whether an entry or lease that `commands` read by name expires between the last applied time and `now`.

        If so, a TIME entry must be committed first: a value that one client saw as expired must stay expired under the
        next leader, whose clock may be behind.
        """
        store = self._spaces.get(space)
        names = (command.name for command in commands if not isinstance(command, (Scan, ScanLeases)))
        return store is not None and store.expires_between(names, self.now, now)

    def leases_in_use(self) -> list[tuple[str, Lease]]:
        """Returns the leases that have a holder or waiters, each with its space (key prefix)."""
        return [(space, lease) for space, store in self._spaces.items() for lease in store.leases_in_use(self.now)]

    def held_leases(self) -> list[tuple[str, Lease]]:
        return [(space, lease) for space, lease in self.leases_in_use() if lease.owner and lease.deadline > self.now]

    def unrenewed(self) -> dict[str, list[Lease]]:
        """Returns the held leases that were not acquired or renewed since the latest leader took over, by key prefix.

        If this state was restored from a snapshot after that, the snapshot's time counts instead.
        """
        found = {space: store.unrenewed(self._led_at, self.now) for space, store in self._spaces.items()}
        return {space: leases for space, leases in found.items() if leases}

    def is_due(self, now: int) -> bool:
        """Whether a client session has expired, or old ref values or leases may need removal, by the time `now`."""
        ends = [self._sessions.next_end(), *(store.next_sweep() for store in self._spaces.values())]
        return any(end is not None and end <= now for end in ends)

    # --- snapshots ----------------------------------------------------------------------------------------------

    def size(self) -> int:
        return sum(store.size() for store in self._spaces.values())

    def capture(self) -> Capture:
        spaces = {space: store.dump() for space, store in self._spaces.items()}
        return Capture((self.version, self.now, self.cluster_id), list(self._sessions.dump()), spaces)

    @classmethod
    def restore(cls, data: bytes, known_version: int = VERSION) -> StateMachine:
        """Returns the state machine that the snapshot `data` encodes. Raises `UpgradeNeeded`, `SnapshotError`."""
        unpacker = msgpack.Unpacker(io.BytesIO(data), use_list=False, strict_map_key=False, max_buffer_size=0)
        machine = cls(known_version)
        try:
            machine.version, *head = unpacker.unpack()
            if machine.version > known_version:
                raise UpgradeNeeded(machine.version, known_version)
            machine.now, machine.cluster_id, sessions, spaces = head
            machine._led_at = machine.now
            for _ in range(sessions):
                machine._sessions.load(*unpacker.unpack())
            for _ in range(spaces):
                space, *counts = unpacker.unpack()
                image = _image(unpacker, *counts)
                machine._spaces[space] = Store.load(image, machine.version)
                machine.has_values |= any(not name.startswith(BOOKKEEPING) for name in image.entries)
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise SnapshotError(f"damaged: {error}") from error
        return machine


def _image(unpacker: Any, entries: int, leases: int, sweeps: int) -> Image:
    loaded = {}
    for _ in range(entries):
        name, data, version, deadline, ring, *retention = unpacker.unpack()
        loaded[name] = Entry(data, version, deadline, tuple(map(Mark._make, ring)), *retention)
    images = []
    for _ in range(leases):
        image = Lease(*unpacker.unpack())
        images.append(image._replace(queue=tuple(Waiter(*waiter) for waiter in image.queue)))
    return Image(loaded, images, [tuple(unpacker.unpack()) for _ in range(sweeps)])

"""Publishes who is present in this process: one lease for the process, one entry for each name that has members here.

The lease "presence:<session>" shows that the process is alive; it is renewed with all other leases. An entry "<name>
<session>" in the group "dref.presence" lists this process's members under the name, and is valid while the session's
lease is held. So idle members cost nothing, and those of a dead process expire with its lease. A session is used once:
a process whose lease was lost begins a new session and writes all its entries again.

Members beyond `PART` go into further entries, "<name> <number> <session>". Joins and leaves that happen during a
write are included in the next write. Each write also renews the entry "<name> ~changes", so that a reader can tell
by its version that the members are still the same.
"""

import asyncio
import concurrent.futures
import json
import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain, count
from typing import Any, Final

from dref_django.backends.base import Backend
from dref_django.backends.flows import Flow, adrive
from dref_django.backends.idempotency import new_idempotency_key
from dref_django.core import event_loop
from dref_django.core.commands import Acquire, Command, Delete, Inspect, Reply, Scan, Status, Write, in_batches
from dref_django.core.concurrency.backoff import RETRY
from dref_django.core.concurrency.futures import Future
from dref_django.core.concurrency.mutex import new_mutex
from dref_django.core.names import GROUP_SEPARATOR, grouped
from dref_django.core.process import lifecycle
from dref_django.core.store.splices import make_splice
from dref_django.exceptions import DRefError, Unavailable, ValueTooLarge
from dref_django.locks.handle import LockHandle, hold
from dref_django.locks.leases.holder import this_holder
from dref_django.locks.leases.lease import Grant, is_trusted, new_owner

logger = logging.getLogger("dref_django")

KIND: Final = "presence"
GROUP: Final = "dref.presence"
"""The reserved group of the entries; on a Redis Cluster they share a slot, so that one write takes many names."""
BATCH: Final = 100
PAGE: Final = 500
PART: Final = 500
"""The most members in one entry, since each join or leave encodes its entry again."""
CLOSE_TIMEOUT: Final = 1.0
UNLEASED: Final = "~"
"""Begins the last part of the name of an entry that has no session, but a time to live."""
CHANGES_TTL: Final = 60_000_000
"""Microseconds for which the entry "~changes" stays. No reader may rely on its version for that long."""

Info = dict[str, Any]


def entry_of(name: str, session: str) -> str:
    return f"{prefix_of(name)}{session}"


def prefix_of(name: str) -> str:
    return grouped(name, GROUP) + GROUP_SEPARATOR


def session_of(entry: str) -> str:
    return entry.rpartition(GROUP_SEPARATOR)[2]


def sessions_of(entries: Iterable[str]) -> set[str]:
    """Returns the sessions on whose leases these entries depend."""
    return {session for session in map(session_of, entries) if not session.startswith(UNLEASED)}


def changes_of(name: str) -> str:
    """Returns the name of the entry that gets a new version when a member joins or leaves the list `name`."""
    return entry_of(name, f"{UNLEASED}changes")


def announcements(parts: Iterable[str]) -> list[Command]:
    """Returns the commands that mark these lists, or the lists of these parts, as changed."""
    names = {part.partition(GROUP_SEPARATOR)[0] for part in parts}
    return [Write(changes_of(name), 0, ttl=CHANGES_TTL, op=new_idempotency_key()) for name in sorted(names)]


def encoded_pair(member: str, info: Info) -> bytes:
    """Returns a member as it is stored in an entry's JSON object: `"member":info`."""
    return json.dumps({member: info}, sort_keys=True, separators=(",", ":"))[1:-1].encode("ascii")


def lease_of(session: str) -> str:
    return f"{KIND}:{session}"


class _LocalMembers:
    """The members of a presence list that joined in this process and are stored in one entry."""

    def __init__(self) -> None:
        self.joins: dict[str, list[object]] = {}
        """The owner of each time that a member has joined here. None stands for the process."""
        self.pairs: dict[str, bytes] = {}
        """Maps each member to its `"member":info` pair as JSON, so that a join encodes only one member."""
        self.size = 0
        """The approximate size of the entry in bytes."""

    def encoded(self) -> bytes:
        return b"{%b}" % b",".join(self.pairs.values())


class PresencePublisher:
    """Writes this process's members to one backend, for all presence lists that have the same `ttl`."""

    def __init__(self, backend: Backend, ttl: float) -> None:
        self._backend = backend
        self._ttl = ttl
        self._mutex = new_mutex()
        self._members: dict[str, _LocalMembers] = {}
        """The members by part. A part's key is the list's name; further parts add the separator and a number."""
        self._parts: dict[str, list[str]] = {}
        """The keys of `_members` for each list."""
        self._dirty: set[str] = set()
        self._waiting: list[Future[None]] = []
        self._writing = False
        self._closed = False
        self._held: LockHandle | None = None
        self._session = ""
        self._written: dict[str, tuple[int, bytes]] = {}
        """Maps each name to the version and bytes of our entry, if known. Only the writing task uses it."""

    # --- from any thread ----------------------------------------------------------------------------------------

    def join(self, name: str, member: str, info: Info, owner: object = None) -> Future[None]:
        """Adds a member to a presence list. Returns a future for the backend write. Raises `ValueTooLarge`."""
        pair = encoded_pair(member, info)
        event_loop.get_loop()  # first: if it cannot start, the member must not be counted
        with self._mutex:
            part = self._part_of(name, member) or self._part_with_room(name)
            state = self._members[part]
            before = state.pairs.get(member)
            growth = _size(pair) - (0 if before is None else _size(before))
            size = sum(map(self._size_of, self._parts[name])) + growth
            if size > self._backend.params.max_value_size:
                raise ValueTooLarge(
                    f"presence {name!r}: the members of this process are too large to store: {size:,} bytes, "
                    f"and MAX_VALUE_SIZE is {self._backend.params.max_value_size:,}"
                )
            state.joins.setdefault(member, []).append(owner)
            state.pairs[member], state.size = pair, state.size + growth
            return self._schedule(part, changed=before != pair)

    def leave(self, name: str, member: str, owner: object = None) -> tuple[bool, Future[None]]:
        """Undoes one `join`. Returns whether the member had joined, and a future for the presence list's update.

        With `owner`, it undoes only that owner's join. Otherwise it prefers one without an owner.
        """
        with self._mutex:
            part = self._part_of(name, member)
            if part is None or (owner is not None and owner not in self._members[part].joins[member]):
                return False, self._schedule(name, changed=False)
            state = self._members[part]
            owners = state.joins[member]
            owners.remove(owner if owner in owners else owners[0])
            gone = not owners
            if gone:
                del state.joins[member]
                state.size -= _size(state.pairs.pop(member))
            return True, self._schedule(part, changed=gone)

    def _part_of(self, name: str, member: str) -> str | None:
        return next((part for part in self._parts.get(name, ()) if member in self._members[part].joins), None)

    def _part_with_room(self, name: str) -> str:
        """Returns the key of a part of the presence list `name` that can take another member, adding one if necessary.

        Each part is stored as one entry. Readers of every release merge all of a list's entries.
        """
        parts = self._parts.setdefault(name, [])
        for part in parts:
            if len(self._members[part].joins) < PART:
                return part
        further = (f"{name}{GROUP_SEPARATOR}{number}" for number in count(1))
        part = next(each for each in chain([name], further) if each not in self._members)
        parts.append(part)
        self._members[part] = _LocalMembers()
        return part

    def _forget(self, part: str) -> None:
        name = part.partition(GROUP_SEPARATOR)[0]
        del self._members[part]
        self._parts[name].remove(part)
        if not self._parts[name]:
            del self._parts[name]

    def _schedule(self, name: str, *, changed: bool) -> Future[None]:
        """Queues a write of this process's presence entry `name`, and returns a future. The caller must hold the mutex.

        If `changed` is false, it queues no write, but the future still waits for any write that is running.
        """
        done: Future[None] = Future()
        if not changed and not self._writing:
            done.set_result(None)
            return done
        if changed:
            self._dirty.add(name)
        self._waiting.append(done)
        self._ensure_writing()
        return done

    def _ensure_writing(self) -> None:
        if not self._writing:
            try:
                self._writing = True
                event_loop.submit(self._write_all())
            except BaseException:  # for example, a task's time limit
                self._writing = False
                raise

    def _lease_lost(self) -> None:
        """Schedules a rewrite of all presence entries under a new lease, since the loss of the old one voids them."""
        with self._mutex:
            self._dirty.update(self._members)
            if self._dirty and not self._closed:
                self._ensure_writing()

    # --- on the background loop ---------------------------------------------------------------------------------

    async def _write_all(self) -> None:
        logged = ""
        while True:
            with self._mutex:
                if not self._dirty and not self._waiting:
                    self._writing = False
                    return
                names, self._dirty = self._dirty, set()
                waiting, self._waiting = self._waiting, []
            try:
                if self._closed:
                    raise Unavailable("the backend was closed because the settings changed")
                await adrive(self._backend, self._write(names))
            except Exception as error:
                if not isinstance(error, DRefError) and repr(error) != logged:
                    logged = repr(error)
                    logger.exception("dref: presence could not be written")
                for future in waiting:
                    with suppress(concurrent.futures.InvalidStateError):  # the waiter has cancelled
                        future.set_exception(error)
                if not self._closed:
                    with self._mutex:
                        self._dirty |= names
                    await asyncio.sleep(RETRY)
            else:
                for future in waiting:
                    with suppress(concurrent.futures.InvalidStateError):
                        future.set_result(None)

    def _write(self, names: Iterable[str]) -> Flow[None]:
        if self._held is None or self._held.remaining() <= 0:
            yield from self._open_session()
            with self._mutex:
                names = {*names, *self._members}
        for some in in_batches(sorted(names), BATCH, self._size_of):
            yield from self._write_names(some)

    def _size_of(self, name: str) -> int:
        members = self._members.get(name)
        return 0 if members is None else members.size

    def _open_session(self) -> Flow[None]:
        backend, session = self._backend, new_owner(self._backend)
        self._written.clear()
        sent = backend.clock.monotonic()
        reply: Reply = yield Acquire(lease_of(session), session, int(self._ttl * 1e6), 0, json.dumps(this_holder()))
        if self._closed:  # nothing would ever stop this lease's renewals
            raise Unavailable("the backend was closed because the settings changed")
        if not is_trusted(backend, sent, self._ttl):
            raise Unavailable("the presence lease expired before the backend replied")
        self._session = session
        self._held = hold(backend, session, Grant(lease_of(session), session, reply.token, sent), self._ttl)
        self._held.is_lock = False  # after a loss, the members join again automatically
        self._held.when_lost(self._lease_lost)
        # The join waits for only one short page, because the entries of all rooms may take seconds to scan.
        if cursor := (yield from delete_dead_entries("", BATCH)):
            event_loop.submit(self._delete_remaining_dead_entries(cursor))

    async def _delete_remaining_dead_entries(self, cursor: str) -> None:
        try:
            while cursor and not self._closed:
                cursor = await adrive(self._backend, delete_dead_entries(cursor, PAGE))
        except DRefError as error:
            logger.info("dref: could not remove the presence of dead processes; a later process will: %s", error)

    def _write_names(self, names: Sequence[str]) -> Flow[None]:
        encoded = self._encoded(names)
        before = {name: self._written.pop(name) for name in names if name in self._written}
        commands = [self._command(name, encoded[name], before.get(name)) for name in names]
        replies: list[Reply] = yield commands + announcements(names)
        if any(reply.status is not Status.APPLIED for reply in replies):  # another process deleted them as dead
            replies = yield [self._command(name, encoded[name], None) for name in names] + announcements(names)
        for name, reply in zip(names, replies, strict=False):
            data = encoded[name]
            if data is not None:
                self._written[name] = (reply.version, data)

    def _encoded(self, names: Sequence[str]) -> dict[str, bytes | None]:
        with self._mutex:
            encoded: dict[str, bytes | None] = {}
            for name in names:
                state = self._members.get(name)
                if state is not None and not state.joins:
                    self._forget(name)
                    state = None
                encoded[name] = None if state is None else state.encoded()
            return encoded

    def _command(self, name: str, data: bytes | None, before: tuple[int, bytes] | None) -> Command:
        """Returns the command that stores or deletes one of this process's presence entries.

        `before` is the entry's last (version, data), which allows sending a splice instead of all the data.
        """
        entry = entry_of(name, self._session)
        if data is None:
            return Delete(entry, op=new_idempotency_key())
        if before is not None and (splice := make_splice(before[1], data)) is not None:
            return Write(entry, splice, before[0], op=new_idempotency_key())
        return Write(entry, data, op=new_idempotency_key())

    def discard(self) -> None:
        """Releases the lease that shows this process to be alive. Runs when the backend is replaced or removed."""
        self._closed = True
        if self._held is not None:
            self._held.release_soon()

    def close(self) -> None:
        """Deletes up to `BATCH` of this process's presence entries at exit, so that watchers notice at once."""
        with self._mutex:
            names, self._members, self._parts = list(self._members), {}, {}
        commands = [
            Delete(entry_of(name, self._session), op=new_idempotency_key()) for name in names[:BATCH] if self._session
        ]
        if commands:
            with suppress(DRefError):  # the entries then become invalid when the lease ends
                self._backend.execute(commands + announcements(names[:BATCH]), timeout=CLOSE_TIMEOUT)


def _size(pair: bytes) -> int:
    return len(pair) + 1


# --- entries of dead processes ---------------------------------------------------------------------------------


def live_sessions(sessions: Sequence[str]) -> Flow[dict[str, float]]:
    """Returns the seconds left on the presence lease of each of these processes that still holds its lease."""
    found: dict[str, float] = {}
    for start in range(0, len(sessions), PAGE):
        some = sessions[start : start + PAGE]
        replies: list[Reply] = yield [Inspect(lease_of(session)) for session in some]
        for session, reply in zip(some, replies, strict=True):
            if reply.lease is not None and reply.lease.owner:
                found[session] = reply.lease.left / 1e6
    return found


def delete_entries(entries: Sequence[str]) -> Flow[None]:
    """Deletes the presence entries of dead processes. This is safe: the lease id in their names is never reused."""
    for start in range(0, len(entries), BATCH):
        yield [Delete(entry, op=new_idempotency_key()) for entry in entries[start : start + BATCH]]


def delete_dead_entries(after: str, limit: int) -> Flow[str]:
    """Deletes the entries of dead processes in one page of a scan of all presence lists. Returns the next cursor."""
    reply: Reply = yield Scan(GROUP + GROUP_SEPARATOR, after, limit)
    entries = [row.name for row in reply.page]
    sessions = sessions_of(entries)
    dead = sessions.difference((yield from live_sessions(sorted(sessions))))
    yield from delete_entries([entry for entry in entries if session_of(entry) in dead])
    return reply.cursor


publisher_of: Final = lifecycle.PerBackend(
    lifecycle.Stage.PRESENCE,
    PresencePublisher,
    at_exit=PresencePublisher.close,
    on_discard=PresencePublisher.discard,
)
"""Returns the publisher for `(backend, ttl)`. A forked child starts without members: they belong to the parent."""

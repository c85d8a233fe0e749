"""Presence: lists who is connected or at work, over all processes.

`presence_publisher.py` writes the members of this process and holds the lease that they depend on, and
`presence_visits.py` writes those of open pages. This module reads all of them.
"""

import json
import logging
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

lazy from django.db.models import Model

from dref_django import backends
from dref_django.backends import scopes
from dref_django.backends import settings as conf
from dref_django.backends.base import Backend
from dref_django.backends.flows import Await, Flow, adrive, drive, scan
from dref_django.core.clock import Duration, seconds
from dref_django.core.codecs.errors import TOO_DEEP
from dref_django.core.commands import Data, Row, Scan, check_name
from dref_django.core.concurrency.futures import Future
from dref_django.exceptions import DRefError, InvalidName, InvalidValue
from dref_django.locks.decorators.names import is_row, lock_name
from dref_django.locks.leases.lease import MIN_TTL
from dref_django.locks.leases.renewal import SOONEST
from dref_django.streams.watchers import PollResult, Watcher

from . import presence_publisher, presence_requests
from .presence_publisher import Info, delete_entries, live_sessions, prefix_of, publisher_of, session_of, sessions_of

__all__ = ["Presence", "PresenceChange", "PresenceStream"]

logger = logging.getLogger("dref_django")

DEFAULT_TTL: Final = 10.0
SLACK: Final = 0.01
"""Extra seconds to wait after a lease's expected expiry, so that it has certainly expired."""


@dataclass(frozen=True, slots=True)
class PresenceChange:
    """An item of `Presence.changes()`: the members, and who joined or left. The first item lists all as joined."""

    members: dict[str, Info]
    joined: frozenset[str]
    left: frozenset[str]


class Presence:
    """A list of who is present, such as the users who are editing a page, shared by all processes::

        editors = Presence("editors")
        editors.join("ada", {"page": 3})
        assert editors.list() == {"ada": {"page": 3}}
        editors.leave("ada")

    - `name`: a string, or a saved row. `{% dref_presence %}` with the same name or row shows the same list.
    - `ttl`: how many seconds the members of a killed process can stay listed. The default is 10, and the minimum is 1.
      Use the same value in every process.
    - `using`: the backend's alias in `DREF_BACKENDS`.

    A member is a string of up to 200 characters. One that has joined twice, for example from two browser windows, stays
    listed until it has left twice. A member that a request has added leaves automatically when the response ends, and
    any other when its process exits. A forked child process doesn't inherit them.

    You can create a `Presence` at import time. Its methods raise `Unavailable` if the backend can't be reached within
    its `TIMEOUT`.
    """

    def __init__(self, name: str | Model, *, ttl: Duration = DEFAULT_TTL, using: str = conf.DEFAULT_ALIAS) -> None:
        self.name = room_name(name)
        self.ttl = seconds("ttl", ttl, MIN_TTL)
        self.using = using

    def __repr__(self) -> str:
        return f"Presence({self.name!r})"

    def join(self, member: str, info: Mapping[str, Any] | None = None, *, outlive_request: bool = False) -> None:
        """Adds a member to the list. All processes can see it by the time this returns.

        `info` is a JSON-serializable dict that `list` returns for the member. It replaces any earlier info from this
        process. If the member has joined in several processes, `list` may return the info from any of them.

        In a request, the member leaves when the response ends. With `outlive_request=True`, it stays until this process
        calls `leave` or exits.

        Raises `ValueTooLarge` if this process's members of the list together exceed `MAX_VALUE_SIZE`. After any
        exception, the member has not joined.
        """
        drive(self._backend(), self._join(member, info, outlive_request))

    async def ajoin(self, member: str, info: Mapping[str, Any] | None = None, *, outlive_request: bool = False) -> None:
        """The async version of `join`."""
        await adrive(self._backend(), self._join(member, info, outlive_request))

    def leave(self, member: str) -> bool:
        """Undoes one `join` of the member. Returns False if the member hadn't joined in this process.

        If the backend is down, this raises an error, but the removal is retried in the background until it succeeds.
        """
        return drive(backends.get_backend(self.using), self._leave(member))

    async def aleave(self, member: str) -> bool:
        """The async version of `leave`."""
        return await adrive(backends.get_backend(self.using), self._leave(member))

    def leave_soon(self, member: str) -> bool:
        """Works like `leave`, but returns without waiting for the backend, so you can also call it from async code."""
        return self._begin_leaving(member)[0]

    def list(self) -> dict[str, Info]:
        """Returns a dict that maps each present member to the `info` that it joined with, sorted by member."""
        return drive(self._backend(), self._read_current())

    async def alist(self) -> dict[str, Info]:
        """The async version of `list`."""
        return await adrive(self._backend(), self._read_current())

    def count(self) -> int:
        """Returns the number of members that are present, across all processes."""
        return len(self.list())

    async def acount(self) -> int:
        """The async version of `count`."""
        return len(await self.alist())

    def changes(self, timeout: Duration | None = None) -> PresenceStream:
        """Returns an iterator that reports the current members, and then each join, leave or change of their `info`.

        Each item has the attributes `members` (a dict, as from `list`), and `joined` and `left` (sets of members).
        Use it with `for` or `async for`, and optionally as a context manager that closes it. Iteration ends after
        `timeout` seconds without a change. By default it waits forever.

        A member that joins and leaves very quickly may be skipped. The members of a dead process leave within `ttl`
        seconds.
        """
        return PresenceStream(self, timeout)

    def _backend(self) -> Backend:
        return scopes.backend_for(self.name, self.using, separator="/")  # as `{% dref_presence %}` names its rooms

    def _join(self, member: str, info: Mapping[str, Any] | None, outlive_request: bool) -> Flow[None]:
        check_name(member)
        given = checked_info(self.name, info)
        mine = publisher_of(self._backend(), self.ttl)
        owner = None if outlive_request else presence_requests.add(mine, self.name, member)
        done = mine.join(self.name, member, given, owner)
        try:
            yield Await(done, f"joining {self.name!r}")
        except BaseException:
            mine.leave(self.name, member, owner)
            presence_requests.discard(owner)
            raise

    def _leave(self, member: str) -> Flow[bool]:
        was_in, done = self._begin_leaving(member)
        yield Await(done, f"leaving {self.name!r}")
        return was_in

    def _begin_leaving(self, member: str) -> tuple[bool, Future[None]]:
        mine = publisher_of(backends.get_backend(self.using), self.ttl)
        return mine.leave(self.name, member, presence_requests.take(mine, self.name, member))

    def _read_current(self) -> Flow[dict[str, Info]]:
        members, _ = yield from read_room(self.name)
        return members


def room_name(name: object) -> str:
    """Returns the name of the presence list for a string or a row. Raises `InvalidName`."""
    if not is_row(name):
        return check_name(name)
    if not name._is_pk_set():  # type: ignore[attr-defined]
        raise InvalidName(f"this {name.__class__.__name__} has no primary key, so it has no room: save it first")
    return lock_name(name)


def checked_info(room: str, info: Mapping[str, Any] | None) -> Info:
    """Returns a copy of a member's details, as JSON would give them back. Raises `InvalidValue`."""
    try:
        given: Info = json.loads(json.dumps(dict(info or {}), allow_nan=False))
    except RecursionError:
        raise InvalidValue(f"presence {room!r}: info is {TOO_DEEP}") from None
    except (TypeError, ValueError) as error:
        raise InvalidValue(f"presence {room!r}: info must be a JSON-serializable dict: {error}") from error
    return given


def read_room(room: str) -> Flow[tuple[dict[str, Info], float]]:
    """Reads the members of the `Presence` named `room`. Also returns the seconds until the first of them may expire."""
    rows: list[Row] = []
    yield from scan(Scan(prefix_of(room), limit=presence_publisher.PAGE, values=True), rows.extend)
    entries: dict[str, Data] = {row.name: row.data for row in rows if isinstance(row.data, bytes)}
    sessions = sessions_of(entries)
    live = yield from live_sessions(sorted(sessions))
    dead = sessions.difference(live)
    members = _members({name: data for name, data in entries.items() if session_of(name) not in dead})
    lives = [row.left / 1e6 for row in rows if row.name in entries and row.left is not None]
    return members, min([*lives, *live.values()], default=math.inf)


class PresenceStream(Watcher[PresenceChange]):
    """The iterator that `Presence.changes` returns. It yields the current members, then each change."""

    def __init__(self, presence: Presence, timeout: Duration | None) -> None:
        backend = presence._backend()
        super().__init__(lambda: backend, timeout, prefix=prefix_of(presence.name))
        self._clock = backend.clock.monotonic
        self._entries: dict[str, Data] = {}
        self._until: dict[str, float] = {}
        """Maps each session to the time until which its process counts as alive."""
        self._sessions: set[str] = set()
        self._is_changed = True
        """Whether the entries have changed since the last look at the members. A visit's renewal changes nothing."""
        self._reported: dict[str, Info] | None = None
        backend.clock.on_move(self._wake)

    def _next_item(self) -> Flow[PollResult[PresenceChange]]:
        self._read_changes()
        yield from self._drop_dead_sessions()
        change = self._change()
        return PollResult(None, self._pause()) if change is None else PollResult((change,))

    def _wake(self) -> None:
        self._waker.set()

    def _read_changes(self) -> None:
        while (raw := self._buffer.pop()) is not None:
            data = raw.data if isinstance(raw.data, bytes) else None
            self._is_changed |= data != self._entries.get(raw.name)
            if data is None:
                self._entries.pop(raw.name, None)
            else:
                self._entries[raw.name] = data
        if self._is_changed:
            self._sessions = sessions_of(self._entries)

    def _drop_dead_sessions(self) -> Flow[None]:
        """Removes a room's members whose process has died (its lease has ended) from this stream and from the backend.

        It checks only leases whose last known expiry has passed: about one query per process and lease period.
        """
        now = self._clock()
        sessions = self._sessions
        self._until = {session: until for session, until in self._until.items() if session in sessions}
        due = sorted(session for session in sessions if self._until.get(session, 0.0) <= now)
        if not due:
            return
        live = yield from live_sessions(due)
        self._until |= {session: now + left for session, left in live.items()}
        ended = {session for session in due if self._until.get(session, 0.0) <= now}
        self._sessions -= ended
        self._until = {session: until for session, until in self._until.items() if session not in ended}
        dead = [entry for entry in self._entries if session_of(entry) in ended]
        for entry in dead:
            del self._entries[entry]
            self._is_changed = True
        try:
            yield from delete_entries(dead)
        except DRefError as error:
            logger.info("dref: could not remove the presence of a dead process; a later reader will: %s", error)

    def _change(self) -> PresenceChange | None:
        if not self._is_changed:
            return None
        self._is_changed = False
        members, before = _members(self._entries), self._reported
        if members == before:
            return None
        self._reported = members
        known = set(before or ())
        return PresenceChange(dict(members), frozenset(members.keys() - known), frozenset(known - members.keys()))

    def _pause(self) -> float | None:
        if not self._until:
            return None
        return max(min(self._until.values()) - self._clock(), SOONEST) + SLACK


def _members(entries: Mapping[str, Data]) -> dict[str, Info]:
    members: dict[str, Info] = {}
    for _, data in sorted(entries.items()):
        if isinstance(data, bytes):
            members |= json.loads(data)
    return dict(sorted(members.items()))

"""Client sessions, which make retries harmless. Part of the replicated state.

A client numbers its requests. The session stores the encoded replies that the client may still need; a repeated request
gets the stored reply and changes nothing (Raft dissertation, section 6.3). Memory is bounded: each request states which
numbers the client is done with, at most `WINDOW` results are kept, and large results are not kept. A session that is
unused for `SESSION_TTL` expires through a log entry, and so at the same index on every node.

A session also records the owners of its leases, which are released when it is closed because its process has ended.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from dref_django.backends.raft.requests import Answer
from dref_django.core.commands import Acquire, Command, Renew

WINDOW: Final = 1024
"""Maximum results per session. A client never has more requests than this in flight."""
RESULT_LIMIT: Final = 512
"""Maximum bytes of a stored result. For a larger result the session only records that the request was applied."""
SESSION_TTL: Final = 3_600_000_000
"""Microseconds after which an unused session expires."""
MAX_SESSIONS: Final = 10_000
"""Maximum number of sessions. Above it, the least recently used session ends."""


@dataclass(slots=True)
class ClientSession:
    last_use: int
    floor: int = 0
    """The lowest request number whose result the client may still need."""
    results: dict[int, bytes | None] = field(default_factory=dict)
    holders: set[tuple[str, str]] = field(default_factory=set)
    """(space, owner prefix) of the leases of the session's process."""

    def note_holders(self, space: str, commands: Sequence[Command]) -> None:
        for command in commands:
            if isinstance(command, (Acquire, Renew)):
                process, slash, _ = command.owner.rpartition("/")
                if slash:
                    self.holders.add((space, process + slash))

    def answer(self, number: int) -> tuple[Answer, bytes] | None:
        """Returns the stored answer to request `number`, FORGOTTEN if that was not kept, or None for a new request."""
        if number < self.floor:
            return Answer.FORGOTTEN, b""
        if number not in self.results:
            return None
        result = self.results[number]
        return (Answer.FORGOTTEN, b"") if result is None else (Answer.DONE, result)

    def record(self, number: int, result: bytes) -> None:
        self.results[number] = result if len(result) <= RESULT_LIMIT else None
        if len(self.results) > WINDOW:
            oldest = min(self.results)
            del self.results[oldest]
            self.floor = max(self.floor, oldest + 1)

    def done_below(self, floor: int) -> None:
        if floor > self.floor:
            self.floor = floor
            while self.results and (first := next(iter(self.results))) < floor:  # results are nearly always in order
                del self.results[first]


class Sessions:
    """The Raft sessions of all clients, the least recently used first."""

    def __init__(self) -> None:
        self._sessions: dict[int, ClientSession] = {}

    def open(self, session_id: int, now: int) -> None:
        self._sessions[session_id] = ClientSession(now)
        if len(self._sessions) > MAX_SESSIONS:
            del self._sessions[next(iter(self._sessions))]

    def use(self, session_id: int, now: int) -> ClientSession | None:
        session = self._sessions.pop(session_id, None)
        if session is not None:
            session.last_use = now
            self._sessions[session_id] = session
        return session

    def close(self, session_id: int) -> ClientSession | None:
        return self._sessions.pop(session_id, None)

    def extend(self, before: int, now: int) -> None:
        """Extends each session by the outage from `before` to `now`, so that it keeps the time that it had left."""
        for session in self._sessions.values():
            session.last_use += now - before

    def next_end(self) -> int | None:
        """Returns the time at which the next session expires unless it is used, or None if there are no sessions."""
        return next(iter(self._sessions.values())).last_use + SESSION_TTL if self._sessions else None

    def expire(self, now: int) -> None:
        while (end := self.next_end()) is not None and end <= now:
            del self._sessions[next(iter(self._sessions))]

    def dump(self) -> Iterator[tuple[Any, ...]]:
        """Yields the arguments of `load` for each session, for a snapshot."""
        for session_id, session in self._sessions.items():
            yield session_id, session.last_use, session.floor, dict(session.results), tuple(sorted(session.holders))

    def load(
        self,
        session_id: int,
        last_use: int,
        floor: int,
        results: dict[int, bytes | None],
        holders: Iterable[tuple[str, str]] = (),
    ) -> None:
        self._sessions[session_id] = ClientSession(last_use, floor, results, set(holders))

"""What a node keeps, in memory, and the disk that it goes to."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Any

from dref_django.backends.raft.core.messages import HardState, LogEntry, Snapshot
from dref_django.exceptions import DRefError
from tests.backends.raft.simulation.disk import Contents, Write


class MemoryStorage:
    """As `Storage`, of what was written to the end."""

    def __init__(self) -> None:
        self._contents = Contents()
        self._notes: dict[str, bytes] = {}

    @property
    def hard_state(self) -> HardState:
        return self._contents.hard_state

    def snapshot(self) -> Snapshot | None:
        return self._contents.snapshot

    def entries(self) -> list[LogEntry]:
        return list(self._contents.entries)

    def save(
        self,
        hard_state: HardState | None = None,
        truncate_from: int | None = None,
        entries: Sequence[LogEntry] = (),
        snapshot: Snapshot | None = None,
    ) -> None:
        self._contents.apply(Write(hard_state, truncate_from, tuple(entries), snapshot))

    def compact(self, snapshot: Snapshot, keep: int = 0) -> Iterator[bool]:
        yield True
        there = self._contents.snapshot
        if there is None or there.index < snapshot.index:
            self._contents.apply(Write(snapshot=snapshot, keep=keep))

    def note(self, key: str, value: bytes) -> None:
        self._notes[key] = value

    def noted(self, key: str) -> bytes | None:
        return self._notes.get(key)

    def close(self) -> None:
        pass


class VirtualDisk:
    """As `Disk`: one call after the other, each after a while."""

    def __init__(self, random: Random, delay: float) -> None:
        self.delay = delay
        """Seconds that a call takes, about."""
        self.least = 0.0
        """Seconds that each call takes on top of that."""
        self._random = random
        self._calls: deque[Callable[[], Any]] = deque()
        self._free_at = 0.0
        self._is_lost = False
        self._futures: list[asyncio.Future[Any]] = []  # of a lost disk nobody else knows them: tasks wait for ever

    def run(self, function: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Any] = loop.create_future()
        self._futures.append(future)
        self._calls.append(partial(function, *args))
        self._free_at = max(self._free_at, loop.time()) + self.least + self._random.expovariate(1 / self.delay)
        loop.call_at(self._free_at, self._finish, future)
        return future

    def hang(self, until: float) -> None:
        """No further call ends before this time of the loop."""
        self._free_at = max(self._free_at, until)

    def _finish(self, future: asyncio.Future[Any]) -> None:
        if self._is_lost:
            return
        call = self._calls.popleft()
        try:
            settle = partial(future.set_result, call())
        except DRefError as error:
            settle = partial(future.set_exception, error)
        if not future.cancelled():
            settle()

    def drop_unfinished(self) -> None:
        """Before `crash`: nothing of what is under way is written."""
        self._calls.clear()

    def crash(self) -> None:
        """Some of what was under way is written, in order, and nobody hears of it."""
        self._is_lost = True
        for _ in range(self._random.randint(0, len(self._calls))):
            self._calls.popleft()()

    def close(self) -> None:
        pass

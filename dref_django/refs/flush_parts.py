"""Decides which buffered counters go into the next request of a flush, and which must wait because of a failure."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final
from weakref import WeakKeyDictionary

from dref_django.backends.base import Backend
from dref_django.backends.retry import ReplyLost
from dref_django.core.commands import Add, Read, Reply, in_batches
from dref_django.core.process import lifecycle
from dref_django.exceptions import OutcomeUnknown, Unavailable

PART_SIZE: Final = 250
"""The most counters in one request. Any number can gather during an outage, and a request must end within `TIMEOUT`."""
LARGE_PART_SIZE: Final = 5000
"""The same while Redis lacks its `WAIT_REPLICAS`. Each request is then applied, but waits for most of `TIMEOUT`."""
MAX_FAILURES: Final = 2
"""Lost replies or unexpected exceptions in a row that end a flush. One must not, because the process may be exiting."""

_silent_shards: Final[WeakKeyDictionary[Backend, set[object]]] = WeakKeyDictionary()
"""The shards that have lost the reply to a part, in this flush or an earlier one, and have not answered since."""


class Parts:
    """The parts of one flush. Those of a shard that is down are skipped, so that it costs at most two timeouts."""

    def __init__(self, backend: Backend, names: Iterable[str]) -> None:
        self.skipped: list[str] = []
        self._backend = backend
        self._queue = self._split(names, PART_SIZE)
        self._failures: dict[object, int] = {}  # by shard
        self._silent = _silent_shards.setdefault(backend, set())
        self._lacks_replicas = False

    def __iter__(self) -> Iterator[list[str]]:
        while self._queue:
            part = self._queue.popleft()
            if self._failures.get(self._backend.shard(part[0]), 0) >= MAX_FAILURES:
                self.skipped += part
            else:
                yield part

    def retry_singly(self, names: Iterable[str]) -> None:
        self._queue.extend([name] for name in names)

    def execute(self, adds: Sequence[Add]) -> list[Reply]:
        """Executes the commands of one part, and records whether its shard has answered."""
        name = adds[0].name
        try:
            self._probe_if_silent(name)
            replies = self._backend.execute(adds)
        except Unavailable:
            self._failures[self._backend.shard(name)] = MAX_FAILURES  # a cluster's shards may be known only now
            raise
        except OutcomeUnknown as error:
            if isinstance(error.__cause__, ReplyLost):
                self._note_lost_reply(self._backend.shard(name))
            else:
                self._note_missing_replicas()
            raise
        self._failures.pop(self._backend.shard(name), None)
        return replies

    def _probe_if_silent(self, name: str) -> None:
        """Raises `Unavailable` if the counter's shard still doesn't answer, so that an outage risks only one part."""
        shard = self._backend.shard(name)
        if shard in self._silent and not lifecycle.is_exiting():  # at exit, an unsent part is lost for certain
            self._backend.execute([Read(name)])
            self._silent.discard(shard)

    def _note_lost_reply(self, shard: object) -> None:
        self._silent.add(shard)
        if not self._lacks_replicas:  # otherwise the wait for them can make a healthy server's reply late
            self._failures[shard] = self._failures.get(shard, 0) + 1

    def _note_missing_replicas(self) -> None:
        if not self._lacks_replicas:
            self._lacks_replicas = True
            self._queue = self._split(chain.from_iterable(self._queue), LARGE_PART_SIZE)

    def _split(self, names: Iterable[str], size: int) -> deque[list[str]]:
        """Splits names into lists of up to `size` that one request can write."""
        slots: dict[object, list[str]] = {}
        for name in names:
            slots.setdefault(self._backend.slot(name), []).append(name)
        return deque(part for slot in slots.values() for part in in_batches(slot, size, lambda _: 0))

"""A bounded buffer of changes for a slow reader."""

from collections import Counter, OrderedDict, deque
from collections.abc import Callable
from typing import Final

from dref_django.core.concurrency.mutex import new_mutex

from .change import RawChange

DEFAULT_BUFFER: Final = 1000


class Buffer:
    """Queues changes for one reader: each ref's newest change, and with `every=True` also the last `limit` changes."""

    def __init__(self, every: bool, limit: int, notify: Callable[[], None]) -> None:
        if limit < 1:
            raise ValueError(f"buffer must be 1 or more, it is {limit}")
        self.every = every
        self.ended = False
        self._limit = limit
        self._notify = notify
        self._mutex = new_mutex()
        self._queue: deque[RawChange] = deque()
        self._newest: OrderedDict[str, RawChange] = OrderedDict()  # a dict gets slower at removing its first item
        self._queued: Counter[str] = Counter()
        self._gaps: set[str] = set()  # names whose next change in the queue follows a dropped one

    def push(self, raw: RawChange) -> None:
        with self._mutex:
            if self.every:
                self._enqueue(raw)
            else:
                self._keep_newest(raw)
        self._notify()

    def end(self) -> None:
        self.ended = True
        self._notify()

    def pop(self) -> RawChange | None:
        with self._mutex:
            if self._newest:
                return self._newest.popitem(last=False)[1]
            return self._dequeue() if self._queue else None

    def _keep_newest(self, raw: RawChange) -> None:
        before = self._newest.get(raw.name)
        if before is not None:
            raw = raw._replace(gap=raw.gap or before.gap or self.every, base=before.base)
        self._newest[raw.name] = raw

    def _enqueue(self, raw: RawChange) -> None:
        self._queued[raw.name] += 1
        self._queue.append(raw)
        if len(self._queue) > self._limit:
            oldest = self._dequeue()
            if oldest.name in self._queued:
                self._gaps.add(oldest.name)
            else:
                self._keep_newest(oldest)

    def _dequeue(self) -> RawChange:
        raw = self._queue.popleft()
        self._queued[raw.name] -= 1
        if not self._queued[raw.name]:
            del self._queued[raw.name]
        if raw.name in self._gaps:
            self._gaps.remove(raw.name)
            return raw._replace(gap=True)
        return raw

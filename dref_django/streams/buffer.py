"""A bounded buffer of changes for a slow reader."""

from __future__ import annotations

import threading
from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

from .change import RawChange

DEFAULT_BUFFER: Final = 1000


class Buffer:
    """Keeps the newest change per name, or with `every` the last `limit` changes."""

    def __init__(self, every: bool, limit: int, notify: Callable[[], None]) -> None:
        if limit < 1:
            raise ValueError(f"buffer must be 1 or more, it is {limit}")
        self.every = every
        self.ended = False
        self._limit = limit
        self._notify = notify
        self._mutex = threading.Lock()
        self._queue: deque[RawChange] = deque()
        self._newest: OrderedDict[str, RawChange] = OrderedDict()  # a dict gets slower at removing its first item

    def push(self, raw: RawChange) -> None:
        with self._mutex:
            if not self.every:
                before = self._newest.get(raw.name)
                if before is not None:
                    raw = raw._replace(gap=raw.gap or before.gap, base=before.base)
                self._newest[raw.name] = raw
            else:
                self._queue.append(raw)
                if len(self._queue) > self._limit:
                    self._queue.popleft()
                    self._queue[0] = self._queue[0]._replace(gap=True)
        self._notify()

    def end(self) -> None:
        self.ended = True
        self._notify()

    def pop(self) -> RawChange | None:
        with self._mutex:
            if self.every:
                return self._queue.popleft() if self._queue else None
            return self._newest.popitem(last=False)[1] if self._newest else None

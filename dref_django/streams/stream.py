"""Change streams: `with ref.changes() as stream: for change in stream: ...`.

A stream starts with a snapshot and continues with every later change. By default a slow reader finds only the newest
value. With `every=True` each change is delivered, up to `buffer` waiting ones; what is dropped shows as a gap.
"""

from functools import partial

from dref_django import backends
from dref_django.backends.flows import Flow
from dref_django.core.clock import Duration

from .buffer import DEFAULT_BUFFER
from .change import Change, Decode
from .watchers import PollResult, Watcher


class Stream[T](Watcher[Change[T]]):
    """An iterator that yields a `Change` whenever a watched ref changes. `DRef.changes` and `watch` return it.

    Use it with `for` or `async for`. It yields the current values first. To unsubscribe, call `close()`, use it in
    `with` or `async with`, or drop the last reference to it.

    Iteration also ends after `timeout` seconds without a change, or when the backend is replaced, as at the end of a
    test. If the timeout expires while the backend is down, it raises `Unavailable`.
    """

    def __init__(
        self,
        alias: str,
        decode: Decode[T],
        *,
        name: str | None,
        prefix: str = "",
        every: bool = False,
        buffer: int = DEFAULT_BUFFER,
        timeout: Duration | None = None,
    ) -> None:
        backend = partial(backends.get_backend, alias)
        super().__init__(backend, timeout, name=name, prefix=prefix, every=every, buffer=buffer)
        self._decode = decode

    def _next_item(self) -> Flow[PollResult[Change[T]]]:
        yield from ()  # a flow without a step
        raw = self._buffer.pop()
        return PollResult(None if raw is None else (Change(raw, self._decode, raw.gap),))

"""Holds back a value behind a foreign key until the policy has allowed the row that the key now leads to.

All pages share the value, but each has a visitor of its own. `polling/reader.py` does the same for polls.
"""

from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any

lazy from dref_django.live.protocol.frames import WatchedName

type Reached = tuple[str, ...]


class RouteGate:
    """The policy's answers for one page. Use it on the page's event loop.

    `ask` gets the names that each watched key has reached. It returns the allowed keys, and tells the page about the
    others. `send` is called for a value that may now pass.
    """

    def __init__(
        self,
        ask: Callable[[Mapping[str, Reached]], Awaitable[set[str]]],
        send: Callable[[WatchedName], None],
        spawn: Callable[[Coroutine[Any, Any, None]], object],
    ) -> None:
        self._ask = ask
        self._send = send
        self._spawn = spawn
        self._answers: dict[str, tuple[Reached, bool]] = {}
        self._waiting: dict[str, tuple[Reached, WatchedName]] = {}
        self._is_asking = False

    def lets_pass(self, entry: WatchedName, reached: Reached) -> bool:
        """Whether the page may get a value that comes from `reached`. If that is not known, the policy is asked."""
        asked_about, is_allowed = self._answers.get(entry.key, ((), False))
        if asked_about == reached:
            return is_allowed
        self._waiting[entry.key] = (reached, entry)
        if not self._is_asking:
            self._is_asking = True
            self._spawn(self._ask_about_waiting())
        return False

    def forget(self, key: str) -> None:
        self._answers.pop(key, None)
        self._waiting.pop(key, None)

    def expire(self) -> None:
        """Makes each key's next value wait for a new answer, because the visitor's permissions may have changed."""
        self._answers.clear()

    async def _ask_about_waiting(self) -> None:
        while batch := dict(self._waiting):
            allowed = await self._ask({key: reached for key, (reached, _) in batch.items()})
            for key, (reached, entry) in batch.items():
                if self._waiting.get(key) != (reached, entry):  # unwatched, or the foreign key has changed again
                    continue
                del self._waiting[key]
                self._answers[key] = (reached, key in allowed)
                if key in allowed:
                    self._send(entry)
        self._is_asking = False

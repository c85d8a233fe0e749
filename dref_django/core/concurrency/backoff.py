"""How long to wait before trying again."""

from typing import Final

from .jitter import rng

RETRY: Final = 1.0
"""Seconds until a background task retries after a failure, where the exact delay does not matter."""


class Backoff:
    """Computes the pauses between retries, in seconds: twice as long each time, from `first` up to `longest`.

    Each pause is randomly shortened by up to half, so that processes that failed together do not retry together.
    """

    def __init__(self, first: float = 0.05, longest: float = 2.0) -> None:
        self._first = self._pause = first
        self._longest = longest

    def next(self) -> float:
        pause, self._pause = self._pause, min(self._pause * 2, self._longest)
        return pause * rng.uniform(0.5, 1)

    def reset(self) -> None:
        """Makes the next pause the shortest again. Call it after a success."""
        self._pause = self._first

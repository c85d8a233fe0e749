"""Tells a copy that is not watched, such as the values of a list of rows, when this process knows better."""

from __future__ import annotations

from typing import Final

from dref_django.core.concurrency.mutex import new_mutex

MOST: Final = 5000
"""Names that are remembered. With one more, all are forgotten, and all earlier reads count as outdated."""


class RecentNames:
    """The names that this process has written, read or been notified of since a read began. For any thread."""

    def __init__(self) -> None:
        self._mutex = new_mutex()
        self._last_read = 0
        self._noted: dict[str, int] = {}
        """For each name, the number of the last read that had begun when the name was noted."""
        self._forgotten_at = 0

    def begin_read(self) -> int:
        """Returns the number of a read that is about to be sent."""
        with self._mutex:
            self._last_read += 1
            return self._last_read

    def note(self, name: str) -> None:
        if not self._last_read:
            return
        self._noted[name] = self._last_read
        if len(self._noted) > MOST:
            with self._mutex:
                self._forgotten_at = self._last_read
                self._noted = {}

    def outdates(self, name: str, read: int) -> bool:
        """Whether the process may have seen a newer value of the name than that read has returned."""
        return self._noted.get(name, 0) >= read or self._forgotten_at >= read

"""Tells echoes from real changes, for a process that sees every version of a ref or a column.

An echo is a version that the refresh of a page has written (`refs/refresh_writes.py`). A block is told the newest
version and its cause, which is the newest version that is not an echo.
"""

from collections.abc import Set


class RecentVersions:
    """Tracks which of a ref's last `kept` versions are echoes. A version may be marked as an echo after it arrives."""

    def __init__(self, cause: int, kept: int) -> None:
        self._cause = cause
        self._kept = kept
        self._is_echo: dict[int, bool] = {}

    def add(self, version: int, *, is_echo: bool) -> None:
        self._is_echo[version] = is_echo
        if len(self._is_echo) > self._kept:
            oldest = next(iter(self._is_echo))
            if not self._is_echo.pop(oldest):
                self._cause = oldest

    def mark_echoes(self, versions: Set[int]) -> None:
        for version in versions & self._is_echo.keys():
            self._is_echo[version] = True

    def is_echo(self, version: int) -> bool:
        return self._is_echo.get(version, False)

    def newest(self) -> tuple[int, int]:
        """Returns two versions of the ref or column: the newest, and the newest that is not an echo."""
        causes = (version for version, is_echo in reversed(self._is_echo.items()) if not is_echo)
        return next(reversed(self._is_echo), self._cause), next(causes, self._cause)

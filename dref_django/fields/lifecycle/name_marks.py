"""Remembers a small number (a mark) for each recently used ref name, in less than a megabyte.

Every new row adds names, so each serving process fills this memory. A dict would take ten times as much.
"""

from collections import defaultdict
from typing import Final

from dref_django.core.concurrency.mutex import new_mutex
from dref_django.core.process import lifecycle

KEY: Final = 8
"""The size of a name's hash in bytes. A record consists of the hash and one byte for the mark."""
RECORD: Final = KEY + 1
PER_BUCKET: Final = 300
"""The most names in each of 256 buckets (one per first byte of the hash). Enough for the latest 50,000 names."""

_mutex = new_mutex(reentrant=True)


class NameMarks:
    """A thread-safe, bounded map from names to numbers up to 255. The names that were added first are dropped first."""

    def __init__(self) -> None:
        self._buckets: defaultdict[int, bytearray] = defaultdict(bytearray)

    def get(self, name: str) -> int | None:
        key, bucket = self._locate(name)
        with _mutex:
            start = bucket.find(key)
            return None if start < 0 else bucket[start + KEY]

    def set(self, name: str, mark: int) -> None:
        key, bucket = self._locate(name)
        with _mutex:
            start = bucket.find(key)
            if start < 0:
                bucket += key + bytes([mark])
                del bucket[: -PER_BUCKET * RECORD]
            else:
                bucket[start + KEY] = mark

    def set_all(self, mark: int) -> None:
        with _mutex:
            for bucket in list(self._buckets.values()):
                bucket[KEY::RECORD] = [mark] * (len(bucket) // RECORD)

    def forget(self, name: str) -> None:
        key, bucket = self._locate(name)
        with _mutex:
            start = bucket.find(key)
            if start >= 0:
                del bucket[start : start + RECORD]

    def _locate(self, name: str) -> tuple[bytes, bytearray]:
        key = hash(name).to_bytes(KEY, "little", signed=True)
        return key, self._buckets[key[0]]


def _after_fork() -> None:
    global _mutex
    _mutex = new_mutex(reentrant=True)


lifecycle.register(lifecycle.Stage.FIELDS, after_fork=_after_fork)

"""Computes the keys under which a listener registers what it watches, and under which a writer looks for it.

A key is a checksum. It may stand for more than is watched, but never for less. The keys are part of the stored format:
processes of different releases must compute the same ones.
"""

import re
from binascii import crc32
from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

EVERYTHING: Final = -1
"""The key of a session that watches all names, in every space."""
FAMILY_LIMIT: Final = 200
"""From this many watched names that differ only in parts with digits, such as a row's key, all such names count."""
LIMIT: Final = 1000
"""From this many keys, every name counts."""
DEPTH: Final = 4
"""A prefix counts up to its last separator, or up to this many of them."""

_separators = re.compile(r"[.:/\x1f]").finditer
_without_numbers = re.compile(r"(?<![^.:/\x1f])[^.:/\x1f0-9]*[0-9][^.:/\x1f]*").sub


def _key(space: str, kind: str, text: str) -> int:
    return crc32(f"{space} {kind} {text}".encode(errors="replace"))


def _stems(text: str) -> list[str]:
    return ["", *(text[: each.end()] for each in _separators(text))][: DEPTH + 1]


@lru_cache(maxsize=4096)
def keys_of_change(space: str, name: str) -> str:
    """Returns every key under which `name` may be watched, as an SQL array."""
    keys = [EVERYTHING, _key(space, "name", name), _key(space, "family", _without_numbers("", name))]
    return as_array(keys + [_key(space, "prefix", stem) for stem in _stems(name)])


def as_array(keys: Iterable[int]) -> str:
    return "{" + ",".join(map(str, keys)) + "}"


class WatchKeys:
    """The keys that one session needs. It only grows; each heartbeat makes a new one."""

    def __init__(self, space: str) -> None:
        self._space = space
        self.keys: set[int] = set()
        self._sizes: Counter[int] = Counter()

    def add(self, names: Iterable[str], prefixes: Iterable[str]) -> None:
        space, keys = self._space, self.keys
        whole_space = _key(space, "prefix", "")
        keys.update(_key(space, "prefix", _stems(prefix)[-1]) for prefix in prefixes)
        for name in names:
            if whole_space in keys:
                return
            family = _key(space, "family", _without_numbers("", name))
            self._sizes[family] += 1
            key = family if self._sizes[family] >= FAMILY_LIMIT else _key(space, "name", name)
            keys.add(key if key in keys or len(keys) < LIMIT else whole_space)

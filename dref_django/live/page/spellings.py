"""Limits how many times a page gets the same value under different names. Websockets and polls share it.

The policy is asked about "menu", but a page may spell that "dref.part:.:menu", "dref.part:..:menu" and so on, and each
spelling is rendered and sent. Different parts of a value are not spellings of each other, and neither are the results
of different filters, which only a tag can sign. So a template may show thousands of those.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from dref_django.live.access.watch_tokens import HeldTokens
from dref_django.live.protocol import wire
from dref_django.live.rendering import filters
from dref_django.live.rendering.parts import Part, paths_of, steps_of, whole_of
from dref_django.live.sources.changed import changed_of
from dref_django.live.sources.charts import series_of
from dref_django.live.sources.flag_names import flag_of
from dref_django.live.sources.rooms import room_of

MAX_SPELLINGS: Final = 32
"""The most spellings of one value, or of one part of it."""
MAX_CHARTS: Final = 100
"""The most charts and totals of one series on a page. A dashboard may have one for each window and statistic."""
MAX_PATHS: Final = 400_000
"""The most characters in the paths of all parts that one page watches."""
EXTRA_PATH: Final = 100
"""Extra characters that count against `MAX_PATHS` for each path of a name after its first."""

REASON: Final = (
    f"without watch tokens, a page may watch at most {MAX_SPELLINGS} spellings of one value, "
    f"{MAX_CHARTS} charts of one series, and paths of {MAX_PATHS} characters in total"
)


class _Target(NamedTuple):
    """A value, a value's field or a time series that a live page watches.

    Without watch tokens, the page may watch it under at most `limit` differently written names.
    """

    name: str
    path: str = ""
    filters: str = ""
    limit: int = MAX_SPELLINGS


class Spellings:
    """Limits the number of different names under which one live page can watch the same value or time series."""

    def __init__(self) -> None:
        self._targets: dict[str, list[_Target]] = {}
        self._counts: Counter[_Target] = Counter()
        self._path_size = 0

    def admit(self, keys: Iterable[str], held: HeldTokens, user: Any) -> list[str]:
        """Counts newly watched names against a live page's limits, and returns the names that it rejects.

        The policy must have allowed all `keys`. A name with a watch token, even an expired one, is never rejected.
        """
        excess = []
        room = MAX_PATHS - self._path_size
        for key in sorted(keys, key=lambda key: (_path_size(key), key)):
            room -= _path_size(key)  # also for a key that is then rejected: decoding its paths is what takes time
            is_counted = room >= 0 and self._add(key)
            # An expired token still proves that a tag has chosen the spelling.
            if not (is_counted or held.valid(user, [key]) or held.has_expired(user, key)):
                excess.append(key)
        return excess

    def remove(self, keys: Iterable[str]) -> None:
        for key in self._targets.keys() & keys:
            self._path_size -= _path_size(key)
            for target in self._targets.pop(key):
                self._counts[target] -= 1
                if not self._counts[target]:
                    del self._counts[target]

    def _add(self, key: str) -> bool:
        targets = _targets_of(key)
        if any(self._counts[target] >= target.limit for target in targets):
            return False
        if targets:
            self._targets[key] = targets
            self._counts.update(targets)
            self._path_size += _path_size(key)
        return True


def _path_size(key: str) -> int:
    paths = paths_of(key)
    return len(paths) + EXTRA_PATH * paths.count(",")


def _targets_of(key: str) -> list[_Target]:
    """Returns the values, fields or time series for which `key` is one of several possible names.

    A live page may watch each of them under a limited number of names. For a ref's plain name, the list is empty.
    """
    name = wire.split_key(key)[0]
    whole = whole_of(name)
    if (series := series_of(whole)) is not None:
        return [_Target(series, limit=MAX_CHARTS)]
    if whole == name:
        return []
    if room_of(whole) or flag_of(whole) or changed_of(whole):  # these are computed again for each part
        return [_Target(whole)]
    part = Part.named(name)
    if part.filters and not filters.is_signed(part.filters):
        return [_Target(whole)]
    return list({_Target(whole, _normalized(path), part.filters) for path in part.fields})


def _normalized(path: str) -> str:
    """Returns a dotted path with its list indexes in one form. They may have leading zeros, or any script's digits."""
    return ".".join(str(int(step)) if step.isdecimal() else step for step in steps_of(path))

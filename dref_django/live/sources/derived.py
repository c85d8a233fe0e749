"""Sends values that this process computes, such as a room's members or a chart's points, to pages like ref changes."""

import time
from dataclasses import dataclass
from typing import Any

from dref_django.backends.base import Backend
from dref_django.core.codecs import get_codec
from dref_django.locks.leases.lease import new_owner
from dref_django.streams.change import RawChange


@dataclass(slots=True)
class Loaded:
    """Wraps a change's value that is already a Python object, and must not be decoded by a codec."""

    value: Any
    reached: tuple[str, ...] = ()
    """If foreign keys have led to the value: the names that the policy must allow before a page gets it."""


def reached_by(data: object) -> tuple[str, ...]:
    return data.reached if isinstance(data, Loaded) else ()


class DerivedValue:
    """Presents a value that this process computes, such as a chart's points, as the changes of a ref.

    It has an epoch of its own, because it counts its own versions, which are not comparable with another process's.
    """

    def __init__(self, name: str, backend: Backend) -> None:
        self._name = name
        self._codec = get_codec(backend.params.codec)
        self._epoch = new_owner(backend)
        self._version = 0

    def change_to(self, value: Any) -> RawChange:
        return self._change(self._codec.encode(value))

    def loaded(self, value: Any) -> RawChange:
        """Builds an update for live pages that holds `value` unencoded, so template filters get its Python type."""
        return self._change(value if isinstance(value, Loaded) else Loaded(value))

    def deletion(self) -> RawChange:
        return self._change(None)

    def _change(self, data: Any) -> RawChange:
        base, self._version = self._version, max(self._version + 1, time.time_ns() // 1000)
        return RawChange(self._name, self._version, base, data, False, base == 0, self._epoch)

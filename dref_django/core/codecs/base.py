"""The protocol that codecs implement."""

from typing import Protocol, runtime_checkable


@runtime_checkable
class Codec(Protocol):
    """Turns plain values into bytes and back, deterministically; one instance serves every thread.

    `encode` raises `InvalidValue` (or any exception, which is wrapped) for a value it cannot store. A codec need only
    store JSON's types: a typed ref passes it dict with str keys, list, str, int, float, bool and None. The optional
    attribute `natives` (a frozenset) lists which of bytes, datetime, date, time, timedelta, Decimal and UUID the codec
    stores itself. `any_keys = True` declares that its maps accept any hashable key.
    """

    @property
    def name(self) -> str: ...

    def encode(self, value: object) -> bytes: ...

    def decode(self, data: bytes) -> object: ...

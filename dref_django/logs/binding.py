"""Combines a log's declaration with its backend, for the code that reads and writes the log."""

from typing import Any, Final

from dref_django import backends
from dref_django.core.codecs import Schema, get_codec
from dref_django.exceptions import InvalidValue, ValueTooLarge

from .bounds import Bounds
from .events import checksum
from .pages import CODECS, EMPTY_SIZE, HEADER, PAGE_SIZE, open_name

FEWEST_INLINE: Final = 3
"""The fewest events that a page of the backend's `inline_size` must hold. With fewer, index writes cost too much."""


class Binding:
    """A log's backend, codec and size limits. It must be rebuilt when the backends are replaced, as in tests."""

    def __init__(self, name: str, using: str, bounds: Bounds | None, type_: Any, codec: str | None) -> None:
        self.generation = backends.generation
        self.backend = backends.get_backend(using)
        self.name = name
        self.open = open_name(name)
        self.checksum = checksum(name)
        self.bounds = bounds
        """The declared retention limits, or None if the stored limits apply."""
        self.lives_until = float("-inf")
        """The monotonic time up to which the open page is known to outlive an event that is appended to it."""

        most = self.backend.params.max_value_size
        self.schema = Schema(name, type_, get_codec(codec or self.backend.params.codec), most)
        self._codec = next((number for number, each in CODECS.items() if get_codec(each) is self.schema.codec), 0)
        self._schemas = {0: self.schema, self._codec: self.schema}

        max_bytes = bounds.max_bytes if bounds and bounds.max_bytes else most * 8
        self.page_size = min(PAGE_SIZE, most, EMPTY_SIZE + max_bytes // 8)
        self._largest, self._limit = min((most - EMPTY_SIZE, "MAX_VALUE_SIZE"), (max_bytes, "its max_bytes"))

    def now(self) -> int:
        return self.backend.clock.timestamp()

    def page_size_for(self, record: bytes) -> int:
        """Returns the size in bytes at which a log's open page counts as full when the event `record` is appended.

        This only affects speed: any size up to `page_size` is valid.
        """
        inline = self.backend.inline_size
        if EMPTY_SIZE + FEWEST_INLINE * len(record) <= inline:
            return min(inline, self.page_size)
        return self.page_size

    def encode(self, value: object) -> tuple[int, bytes]:
        """Returns the codec number and the encoded bytes for an event. Raises `InvalidValue` or `ValueTooLarge`."""
        data: Any = self.schema.encode(value)  # a project's codec may return anything
        if isinstance(data, int):
            data = self.schema.codec.encode(data)
        if isinstance(data, str):
            raise InvalidValue(f"{self.name}: the codec's encode() must return bytes, not str")
        if len(data) + HEADER.size > self._largest:
            raise ValueTooLarge(
                f"{self.name}: the encoded event has {len(data)} bytes, more than the {self._largest - HEADER.size} "
                f"that {self._limit} allows. Store the data elsewhere, and append its key"
            )
        return self._codec, data

    def decode(self, codec: int, data: bytes) -> Any:
        """Decodes an event with the codec that wrote it, if that was msgpack or json, else with the log's codec."""
        # The log must stay readable when its codec is changed.
        schema = self._schemas.get(codec)
        if schema is None:
            writer = get_codec(CODECS[codec]) if codec in CODECS else self.schema.codec
            schema = self._schemas[codec] = Schema(self.name, self.schema.type_, writer, self.schema.max_size)
        return schema.decode(data)

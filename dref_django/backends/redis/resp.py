"""The protocol of Redis, RESP2: packs commands, and parses replies out of bytes that arrive in any pieces. No I/O here.

https://redis.io/docs/latest/develop/reference/protocol-spec/
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import Any, Final, TypeAlias, TypeVar

from redis.exceptions import InvalidResponse

from . import errors

EOL: Final = b"\r\n"
DEEPEST: Final = 16
"""How deep arrays may be nested. Replies of Redis have a few levels; more would only exhaust Python's stack."""

T = TypeVar("T")
Parsing: TypeAlias = Generator[int, bytes, T]
"""Yields the minimum number of missing bytes, and receives the bytes that arrived, which may be fewer or more."""


class _Heads(dict[int, bytes]):
    """Maps the size of a bulk string to the line end and header before it. Small sizes are precomputed."""

    def __missing__(self, size: int) -> bytes:
        return b"\r\n$%d\r\n" % size


_heads: Final = _Heads({size: _Heads()[size] for size in range(256)})


def bulk_strings(*parts: bytes) -> bytes:
    """Encodes the parts as bulk strings. The result begins with the previous line's CRLF and lacks the final CRLF."""
    pieces: list[bytes] = []
    for part in parts:
        pieces += _heads[len(part)], part
    return b"".join(pieces)


def pack(*parts: bytes) -> bytes:
    """One command as it is sent."""
    return b"*%d%b\r\n" % (len(parts), bulk_strings(*parts))


class Parser:
    """The replies of one connection, one after the other; bytes beyond the last one are kept for the next."""

    __slots__ = ("_at", "_data")

    def __init__(self) -> None:
        self._data = b""
        self._at = 0

    def replies(self, begin: bytes, count: int) -> Parsing[list[Any]]:
        """Parses `count` replies, whose first bytes are `begin`. Raises InvalidResponse if anything follows them."""
        self._data, self._at = begin, 0
        found = yield from self._several(count)
        if self._at != len(self._data):
            raise InvalidResponse("the server sent more data than expected")
        return found

    def endless(self, receive: Callable[[Any], None]) -> Parsing[None]:
        """Calls `receive` with each reply as soon as it is complete."""
        while True:
            receive((yield from self.reply()))

    def reply(self, depth: int = 0) -> Parsing[Any]:
        """Parses one reply; a server error is returned, not raised. Raises InvalidResponse for invalid RESP2."""
        line = yield from self._line()
        kind, rest = line[:1], line[1:]
        if kind == b"+":
            return rest
        if kind == b"-":
            return errors.parse(rest.decode(errors="replace"))
        number = _number(rest)
        if number is not None:
            if kind == b":":
                return number
            if kind == b"$":
                return None if number < 0 else (yield from self._exactly(number))
            if kind == b"*":
                if depth == DEEPEST:
                    raise InvalidResponse(f"invalid reply: arrays are nested deeper than {DEEPEST} levels")
                return None if number < 0 else (yield from self._several(number, depth + 1))
        raise InvalidResponse(f"invalid RESP2 reply: it begins with {line[:20]!r}")

    def _several(self, count: int, depth: int = 0) -> Parsing[list[Any]]:
        found = []
        for _ in range(count):
            found.append((yield from self.reply(depth)))  # noqa: PERF401
        return found

    def _line(self) -> Parsing[bytes]:
        while (end := self._data.find(EOL, self._at)) < 0:
            yield from self._fill(1)
        line = self._data[self._at : end]
        self._at = end + len(EOL)
        return line

    def _exactly(self, size: int) -> Parsing[bytes]:
        missing = self._at + size + len(EOL) - len(self._data)
        if missing > 0:
            yield from self._fill(missing)
        start = self._at
        self._at += size + len(EOL)
        return self._data[start : start + size]

    def _fill(self, missing: int) -> Parsing[None]:
        chunks = [self._data[self._at :]]
        while missing > 0:
            chunk = yield missing
            chunks.append(chunk)
            missing -= len(chunk)
        self._data, self._at = b"".join(chunks), 0


def _number(text: bytes) -> int | None:
    try:
        return int(text)
    except ValueError:
        return None

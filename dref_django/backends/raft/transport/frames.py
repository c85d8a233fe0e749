"""Splits a connection's bytes into frames, and authenticates each frame's content and order.

    plain (handshake only):  length (4 bytes)  body
    sealed:                  length (1 or 5 bytes)  code (16 bytes)  body

In a sealed frame, a length below 255 takes one byte; otherwise that byte is 255 and the length follows in 4 bytes. The
code is keyed BLAKE2b over the frame's sequence number and body. Both sides count the frames, so the number is not sent.
Verification fails if a frame is replayed, dropped, reordered or reflected. Nothing here does I/O.
"""

import struct
from collections.abc import Iterator
from hashlib import blake2b
from hmac import compare_digest
from typing import Final

from dref_django.exceptions import DRefError

MAX_FRAME: Final = 64 * 1024 * 1024
"""Maximum bytes of a frame's body."""
CODE_SIZE: Final = 16

_length = struct.Struct(">I")
_number = struct.Struct(">Q")
LONG: Final = 255
"""The value of the length byte which means that the length follows in 4 bytes."""


class TransportError(DRefError):
    """This node cannot listen, or a peer was rejected or broke the protocol. An unreachable peer raises OSError."""


class FrameError(TransportError):
    """The received bytes are not a valid frame, or the frame is forged or out of order."""


def plain(body: bytes) -> bytes:
    return _length.pack(len(body)) + body


def take_plain(buffer: bytearray, limit: int) -> bytes | None:
    """Removes one handshake frame from `buffer` and returns its body, or None if it is incomplete.

    Raises `FrameError` if the body is longer than `limit` bytes.
    """
    if len(buffer) < _length.size:
        return None
    (size,) = _length.unpack_from(buffer)
    if size > limit:
        raise FrameError(f"a frame of {size} bytes before authentication; at most {limit} are allowed")
    end = _length.size + size
    if len(buffer) < end:
        return None
    body = bytes(buffer[_length.size : end])
    del buffer[:end]
    return body


def sealed_length(size: int) -> bytes:
    """Encodes a payload's size for an authenticated frame's header. Sizes below 255 take one byte, others five."""
    return bytes((size,)) if size < LONG else b"\xff" + _length.pack(size)


class Sealer:
    """Adds the length and the authentication code to each outgoing frame of a connection."""

    def __init__(self, key: bytes) -> None:
        self._keyed = blake2b(key=key, digest_size=CODE_SIZE)
        self._sent = 0

    def seal(self, body: bytes) -> bytes:
        code = self._keyed.copy()
        code.update(_number.pack(self._sent))
        code.update(body)
        self._sent += 1
        return b"".join((sealed_length(len(body)), code.digest(), body))


class Opener:
    """Splits a connection's incoming bytes into frames, and verifies each frame's authentication code."""

    def __init__(self, key: bytes, rest: bytearray) -> None:
        self._keyed = blake2b(key=key, digest_size=CODE_SIZE)
        self._received = 0
        self._buffer = rest

    def open(self, data: bytes) -> Iterator[bytes]:
        """Adds received bytes to the buffer, and yields the body of each frame that is now complete.

        A forged frame raises `FrameError`; the connection must then end.
        """
        buffer = self._buffer
        buffer += data
        start, end = 0, len(buffer)
        try:
            while start < end:
                size, head = buffer[start], start + 1
                if size == LONG:
                    if end - head < _length.size:
                        return
                    (size,) = _length.unpack_from(buffer, head)
                    if size > MAX_FRAME:
                        raise FrameError(f"a frame of {size} bytes; at most {MAX_FRAME} are allowed")
                    head += _length.size
                stop = head + CODE_SIZE + size
                if stop > end:
                    return
                body = bytes(buffer[head + CODE_SIZE : stop])
                code = self._keyed.copy()
                code.update(_number.pack(self._received))
                code.update(body)
                if not compare_digest(code.digest(), bytes(buffer[head : head + CODE_SIZE])):
                    raise FrameError(f"frame {self._received} failed authentication")
                self._received += 1
                start = stop
                yield body
        finally:
            del buffer[:start]

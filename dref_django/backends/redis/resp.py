"""Packs commands in the protocol of Redis. Unlike redis-py's packer, it lets a call reuse the parts that never change.

https://redis.io/docs/latest/develop/reference/protocol-spec/
"""

from typing import Final

EOL: Final = b"\r\n"


class _Heads(dict[int, bytes]):
    """Maps a size to the bytes that precede a bulk string of that size: CRLF and header. Small ones are precomputed."""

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
    """Encodes one command in the Redis protocol."""
    return b"*%d%b\r\n" % (len(parts), bulk_strings(*parts))

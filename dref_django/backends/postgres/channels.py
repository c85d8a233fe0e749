"""Defines the NOTIFY payloads and channel names (see `docs/internals/format.md`). No I/O here.

Names are spread over 16 channels per key prefix, so that a listener receives few unwanted notifications, and watching
everything needs only 16 channels. Each process also has its own channel for wake-ups.

All schemas of a database share its channels. So a payload begins with the origin of its notices, a negative number that
stands for the schema. Programs in other languages may omit it.
"""

import binascii
import hashlib
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgpack

from dref_django.core.commands import Data, Notice, Patch, Splice, Wake, in_batches

BUCKETS: Final = 16
PAYLOAD_LIMIT: Final = 7999
"""The most characters that PostgreSQL accepts in one payload."""
RAW_LIMIT: Final = PAYLOAD_LIMIT // 4 * 3 - 11
"""The most bytes of items in one payload before base64 encoding, not counting the array's header and the origin."""
OUTLINE_LIMIT: Final = 2000
"""The size in bytes of the largest value that a write announces in its own statement. It fits beside any name."""

type Item = Notice | None
"""A notification to send, or None to announce that notifications were lost."""
type Message = tuple[str, str]
"""Channel and payload."""


class Channels:
    """Names the LISTEN/NOTIFY channels of one key prefix, and encodes the notifications that are sent on them."""

    def __init__(self, space: str) -> None:
        self._stem = "dref_" + hashlib.sha256(space.encode()).hexdigest()[:12]
        self.nodes = f"{self._stem}_n"
        """The prefix of the per-process channels."""
        self.all = frozenset(f"{self._stem}_{bucket:x}" for bucket in range(BUCKETS))

    def of_name(self, name: str) -> str:
        return f"{self._stem}_{binascii.crc32(name.encode()) % BUCKETS:x}"

    def of_node(self, node: str) -> str:
        return f"{self.nodes}{hashlib.sha256(node.encode()).hexdigest()[:24]}"

    def messages(self, items: Iterable[Item], schema: str | None = None) -> list[Message]:
        """Packs notifications into as few (channel, NOTIFY payload) pairs as possible, in order within a channel."""
        packed: dict[str, list[bytes]] = {}
        pack: Callable[[object], bytes] = msgpack.Packer().pack
        for item in items:
            if item is None:
                for channel in self.all:
                    packed.setdefault(channel, []).append(pack([]))
            else:
                packed.setdefault(self.of_name(item.name), []).append(_pack(item, pack))
        origin = [] if schema is None else [pack([origin_of(schema)])]
        return [
            (channel, _envelope(origin + part))
            for channel, items in packed.items()
            for part in in_batches(items, len(items), len, RAW_LIMIT)
        ]

    def outline(self, name: str, data: Data | None, schema: str) -> tuple[str, bytes, bytes] | None:
        """Prepares the NOTIFY that a write sends in its own SQL statement. Returns the channel and two payload
        fragments, to which the server adds the rest, or None if the value is too large.

        `data` is None for an increment, whose sum only the server knows.
        """
        if isinstance(data, bytes) and len(data) > OUTLINE_LIMIT:
            return None
        packer = msgpack.Packer()
        head = packer.pack_array_header(2) + packer.pack([origin_of(schema)]) + packer.pack_array_header(6)
        value = b"" if data is None else packer.pack(data)
        return self.of_name(name), head + packer.pack(name), packer.pack(int(Patch.FULL)) + value


def origin_of(schema: str) -> int:
    return -1 - (binascii.crc32(schema.encode()) >> 1)


def _envelope(items: list[bytes]) -> str:
    head: bytes = msgpack.Packer().pack_array_header(len(items))
    return binascii.b2a_base64(head + b"".join(items), newline=False).decode()


def _pack(notice: Notice, pack: Callable[[object], bytes]) -> bytes:
    name, version, base, patch, data, splice, left = notice
    body: Any = list(splice) if splice is not None else data
    packed = pack((name, version, base, int(patch), body, left))
    return packed if len(packed) <= RAW_LIMIT else pack((name, version, base, int(Patch.HINT), None, left))


def parse(payload: str) -> list[Item | Wake | int]:
    """Parses a NOTIFY payload into notifications, lock wake-ups, integers, and None for lost notifications.

    A negative integer stands for the sender's schema. Raises ValueError if the payload has another format.
    """
    owner, space, name = payload.partition(" ")
    if space and "/" in owner:  # there is no space in base64, and a "/" in every owner
        return [Wake(name, owner)]
    try:
        raw = msgpack.unpackb(binascii.a2b_base64(payload))
        if not isinstance(raw, list):
            raise ValueError("not an array of items")
        return [_item(*fields) for fields in raw]
    except (TypeError, msgpack.UnpackException, msgpack.ExtraData) as error:
        raise ValueError("a payload that this backend did not make") from error


def _item(*fields: Any) -> Item | int:
    match fields:
        case ():
            return None
        case (int(number),):
            return number
        case (str(name), int(version), int(base), int(patch), body, left):
            if isinstance(body, list):
                start, end, replacement = body
                return Notice(name, version, base, Patch(patch), None, Splice(start, end, replacement), left)
            return Notice(name, version, base, Patch(patch), body, None, left)
        case _:
            raise ValueError("an item of unknown shape")

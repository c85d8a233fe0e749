"""How names become Redis keys and channels. `docs/internals/format.md` lists them, also for other languages.

An entry is `{prefix:name}`, its lease `{prefix:name}!`, a name inside a group `{prefix:group}:name`. The braces are the
hash tag of Redis Cluster: the text between them decides the slot.
"""

import re
from collections.abc import Sequence
from functools import lru_cache, partial
from itertools import count
from urllib.parse import quote, unquote_to_bytes

from redis.crc import key_slot

from dref_django.core.names import GROUP_SEPARATOR

KEYS_REMEMBERED = 1000
"""The size of the key caches. A key takes only microseconds to make, and where each request has new names, larger
caches only fragment the heap."""
LAST_SEGMENT = re.compile(rb"[^.:\x1f]*\Z")


def escape(name: str) -> str:
    return name.replace("%", "%25").replace("{", "%7B").replace("}", "%7D")  # translate() takes five times as long


def escape_glob(text: str) -> str:
    """Escapes the text so that it matches literally in a pattern of PSUBSCRIBE or MATCH."""
    return re.sub(r"([*?\[\]\\])", r"\\\1", text)


def glob_for_any(starts: Sequence[bytes]) -> bytes:
    """Returns a glob that matches all keys with one of these prefixes, and possibly other keys.

    It cannot be exact, because a glob can list alternatives only for a single byte.
    """
    choices = (b"".join(b"\\%c" % byte for byte in sorted(set(column))) for column in zip(*starts, strict=False))
    return b"".join(b"[%b]" % choice for choice in choices) + b"*"


class Keys:
    """The keys and channels of one key prefix in one database."""

    def __init__(self, key_prefix: str, database: int) -> None:
        prefix = quote(key_prefix, safe="")
        self.opening = f"{{{prefix}:"
        self._tag_opening = self.opening.encode()
        self.layout = f"{self.opening}}}layout".encode()
        self.names = f"{self.opening}}}names".encode()
        self.leases = f"{self.opening}}}leases".encode()
        self.channels = f"{prefix}@{database}:".encode()
        self.wake_channels = f"{prefix}@{database}!wake:".encode()
        self.probe_channels = f"{prefix}@{database}!probe:".encode()
        self._beacons = f"{prefix}@{database}!".encode()
        self.acl = f"~{self.opening}* &* +@all -@dangerous +info"
        """The ACL rules for the Redis user. `&prefix@*` is enough only where no prefix is watched: Redis compares the
        pattern of a subscription with the rules letter by letter."""
        # A plain dict would need a bound, too. Most projects use a few ref names again and again.
        self.entry = lru_cache(KEYS_REMEMBERED)(partial(self._key, mark=""))
        self.lease = lru_cache(KEYS_REMEMBERED)(partial(self._key, mark="!"))
        self._unused_by_slot: dict[int, bytes] = {}
        self._numbers = count()

    def channel(self, name: str) -> bytes:
        return self.channels + name.encode()

    def shard_channel(self, name: str) -> bytes:
        """Returns the SHARDED_NOTICES channel in the slot of `name`. Channel names must match announce_sharded.lua."""
        return self.channels + self.entry(name)

    def name_beacon(self, name: str) -> bytes:
        return self._beacons + b"name:" + name.encode()

    def prefix_beacon(self, prefix: str) -> bytes:
        """Returns the channel that a process subscribes to, so that Lua scripts can see that it watches `prefix`.

        For SHARDED_NOTICES only. The prefix is cut at its last separator, so that a script has few channels to check.
        """
        return self._beacons + b"prefix:" + LAST_SEGMENT.sub(b"", prefix.encode())

    def _key(self, name: str, mark: str) -> bytes:
        group, separator, rest = name.partition(GROUP_SEPARATOR)
        suffix = f":{escape(rest)}" if separator else ""
        return f"{self.opening}{escape(group)}}}{mark}{suffix}".encode()

    def tag(self, name: str) -> str:
        """Returns the hash tag from which Redis Cluster computes the slot of `name`."""
        return f"{self.opening[1:]}{escape(name.partition(GROUP_SEPARATOR)[0])}"

    def unused(self, group: str) -> bytes:
        """Returns a key that is never written, in the cluster slot of `group`."""
        return f"{self.opening}{escape(group)}}}?".encode()

    def group_index(self, group: str) -> bytes:
        """Returns the Redis key that lists the keys in the cluster slot of `group`. Must match entries.lua."""
        return self.entry(group) + b"#"

    def unused_in(self, slot: int) -> bytes:
        """Returns a key that is never written, in this cluster slot. It is found by trial."""
        while slot not in self._unused_by_slot:
            key = b"%b%d}?" % (self._tag_opening, next(self._numbers))
            self._unused_by_slot.setdefault(key_slot(key), key)
        return self._unused_by_slot[slot]

    def start(self, prefix: str, mark: str) -> bytes:
        """Returns the bytes with which the keys of all names with this prefix begin. `mark` is "!" for leases."""
        return self._key(prefix, mark) if GROUP_SEPARATOR in prefix else f"{self.opening}{escape(prefix)}".encode()

    def name(self, key: bytes, mark: bytes = b"") -> bytes | None:
        """Extracts the name (as UTF-8) from an entry key, or with mark "!" from a lease key. None for other keys."""
        if not key.startswith(self._tag_opening):
            return None
        tag, closed, suffix = key[len(self._tag_opening) :].partition(b"}")
        if not closed:
            return None
        if suffix == mark:
            return unquote_to_bytes(tag) or None
        if not suffix.startswith(mark + b":"):
            return None
        return unquote_to_bytes(tag) + GROUP_SEPARATOR.encode() + unquote_to_bytes(suffix[len(mark) + 1 :])

    def scan_pattern(self, prefix: str) -> bytes:
        """Returns a SCAN pattern that matches the keys of all names with this prefix, and few others."""
        group, separator, rest = prefix.partition(GROUP_SEPARATOR)
        if not separator:
            return escape_glob(f"{self.opening}{escape(prefix)}").encode() + b"*"
        return (
            escape_glob(f"{self.opening}{escape(group)}}}").encode() + b"*" + escape_glob(escape(rest)).encode() + b"*"
        )

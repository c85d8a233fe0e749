"""Lists the names on a Redis Cluster, where no index of all names can be kept in one atomic step with a change.

A name that exists during the whole listing is always found, also while slots move, so callers may take a missing name
as absent. If a node that could have such a name does not answer, the listing fails.

SCAN alone cannot promise that: it is never redirected, and a key may move to a node that was scanned before. So the
scan of a node counts only for the slots that it had, at rest, both before and after. Each other slot is listed in the
direction in which its keys move. https://redis.io/docs/latest/operate/oss_and_stack/reference/cluster-spec/

The entries of a large group are found by an index in its slot, if `group_index.lua` can prove that it is complete.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from redis.crc import REDIS_CLUSTER_HASH_SLOTS, key_slot
from redis.exceptions import AskError, MovedError, RedisError

from dref_django.backends.retry import NotSent
from dref_django.core.names import GROUP_SEPARATOR

from .connection import Address
from .exchanges import Exchange, Operation
from .keys import Keys, glob_for_any
from .nodes import REDIRECTS, Nodes
from .resp import pack
from .scripts import read_lua

SCAN_STEP: Final = 5000
"""Keys that a node examines per step of a scan."""
SLOT_KEYS: Final = 100_000
"""The most keys that are examined in a slot at once. A larger slot is scanned, so that the node stays responsive."""
FEW_KEYS: Final = 100
"""A group with fewer keys gets no index."""
INDEX_STEP: Final = 1000
"""Keys that are added to an index at once."""
INDEX_SCRIPT: Final = read_lua("group_index.lua")
SLOT_SCRIPT: Final = read_lua("slot.lua")
SLOTS: Final = range(REDIS_CLUSTER_HASH_SLOTS)
ALL_SLOTS: Final = (1 << len(SLOTS)) - 1


class Share(NamedTuple):
    """The slots that a cluster node owns, according to its own line in CLUSTER NODES."""

    slots: int
    """One bit for each slot that it owns and is not handing over."""
    epoch: bytes
    """The node's configuration epoch. It increases when the node takes over a slot from a node with a higher one."""


class Lister:
    """A single listing of the entry names that begin with any of `prefixes`, or of the lease names if `mark` is "!".

    A prefix that selects names within one group must be the only item of `prefixes`.
    """

    def __init__(self, nodes: Nodes, keys: Keys, prefixes: Sequence[str], mark: str) -> None:
        self._nodes = nodes
        self._keys = keys
        self._prefixes = prefixes
        self._mark = mark.encode()
        self._starts = tuple(keys.start(prefix, mark) for prefix in prefixes)
        self._start = self._starts[0] if len(prefixes) == 1 else keys.start("", mark)
        self._names: list[bytes] = []

    def names(self) -> Operation[list[bytes]]:
        """Returns the names in a Redis Cluster that begin with one of the prefixes, sorted and encoded as UTF-8."""
        group, is_in_group, _ = self._prefixes[0].partition(GROUP_SEPARATOR)
        if not is_in_group:
            yield from self._list_all()
        elif self._mark:  # mutual exclusion must not depend on an index: people remove the keys of locks by hand
            yield from self._list_slot(self._keys.unused(group), self._start)
        else:
            yield from self._list_group(group)
        self._names.sort()  # only merges the sorted steps, so other threads wait less
        return [name for name, _ in groupby(self._names)]  # a key may be found twice

    def scanned(self) -> Operation[list[bytes]]:
        """Lists the names that match the prefixes with SCAN, in any order, on a Redis server that is not a cluster."""
        yield from self._scan(None)
        return self._names

    def _list_all(self) -> Operation[None]:
        missing, listed = ALL_SLOTS, set()
        for fresh in (False, True):  # a new map may show more nodes
            for address in (yield from self._nodes.primaries(fresh=fresh)):
                if address not in listed:
                    missing &= ~(yield from self._list_node(address))
                    listed.add(address)
            if not missing:
                return
        for slot in SLOTS:
            if missing >> slot & 1:
                yield from self._list_slot(self._keys.unused_in(slot), self._start)

    def _list_node(self, address: Address) -> Operation[int]:
        """Scans a node. Returns a bit mask of the slots that were listed completely, because they did not move."""
        before = yield from self._share(address)
        yield from self._scan(address)
        after = yield from self._share(address)
        if after.epoch != before.epoch and not after.slots & ~before.slots:
            raise NotSent("a slot may have moved away and back during a listing")
        return before.slots & after.slots

    def _share(self, address: Address) -> Operation[Share]:
        (answer,) = yield from self._step(address, pack(b"CLUSTER", b"NODES"), 1)
        share = None if isinstance(answer, RedisError) else parse_share(answer)
        if share is None:  # a service that hides its nodes behind the slot map
            yield from self._nodes.primaries(fresh=True)
            return Share(sum(1 << slot for slot in SLOTS if self._nodes.known_owner(slot) == address), b"")
        return share

    def _list_group(self, group: str) -> Operation[None]:
        answer = yield from self._ask_index(group)
        if isinstance(answer, list):
            self._add(answer)
        elif answer == 0:
            keys = yield from self._list_slot(self._keys.unused(group), b"")
            yield from self._fill_index(group, keys)
        else:  # also after an error: the slot moves, the node is full, or the service forbids a command
            yield from self._list_slot(self._keys.unused(group), self._start)

    def _fill_index(self, group: str, keys: list[bytes]) -> Operation[None]:
        """Adds `keys`, all keys in the Redis Cluster slot of `group`, to an index that speeds up listing the group.

        It does nothing unless the group is large and has at least half of `keys`. It stops once the index is complete.
        The group's own keys go last, because its writers add most of them anyway.
        """
        tag = self._keys.entry(group + GROUP_SEPARATOR)
        own, others = [key for key in keys if key.startswith(tag)], [key for key in keys if not key.startswith(tag)]
        if len(own) < FEW_KEYS or len(own) < len(others):  # each listing checks all the others
            return
        keys = others + own
        for start in range(0, len(keys), INDEX_STEP):
            if (yield from self._ask_index(group, *keys[start : start + INDEX_STEP])) != 0:
                return

    def _ask_index(self, group: str, *added: bytes) -> Operation[Any]:
        index, unused = self._keys.group_index(group), self._keys.unused(group)
        slot = key_slot(index)
        (address,) = yield from self._nodes.owners([slot])
        arguments = b"%d" % slot, self._keys.entry(group + GROUP_SEPARATOR), self._start, b"%d" % FEW_KEYS, *added
        return (yield from self._step(address, pack(b"EVAL", INDEX_SCRIPT, b"2", index, unused, *arguments), 1))[0]

    def _list_slot(self, unused: bytes, start: bytes) -> Operation[list[bytes]]:
        """Adds the matching names in one Redis Cluster slot to the listing, even while that slot migrates.

        `unused` is a nonexistent key in the slot. If the slot moves, a request for it is redirected to the new node.
        Returns the keys that begin with `start` on the slot's final node, or [] if that node had to be read with SCAN.
        """
        slot = key_slot(unused)
        fetch = pack(b"EVAL", SLOT_SCRIPT, b"0", b"%d" % slot, start, b"%d" % SLOT_KEYS)
        (address,) = yield from self._nodes.owners([slot])
        asking = b""
        for _ in range(REDIRECTS):
            probe, size = asking + pack(b"EXISTS", unused), 1 + bool(asking)
            answers = yield from self._step(address, probe + fetch + probe, 2 * size + 1)
            before, keys, after = answers[size - 1], answers[size], answers[-1]
            if isinstance(before, MovedError):
                address, asking = self._nodes.follow(before, address)
                continue
            if not isinstance(keys, list):  # the slot is large, or the service forbids the command
                yield from self._scan(address)
                after = (yield from self._step(address, probe, size))[-1]
            else:
                self._add(keys)
            if isinstance(after, AskError):  # MOVED, too: the rest of the keys are there
                address, asking = self._nodes.follow(after, address)
                continue
            self._nodes.checked(before)
            self._nodes.checked(after)
            return keys if isinstance(keys, list) else []
        raise NotSent(f"the nodes do not agree on who has the slot {slot}")

    def _scan(self, address: Address) -> Operation[None]:
        cursor = b"0"
        pattern = self._keys.scan_pattern(self._prefixes[0]) if len(self._starts) == 1 else glob_for_any(self._starts)
        while True:
            request = pack(b"SCAN", cursor, b"MATCH", pattern, b"COUNT", b"%d" % SCAN_STEP)
            cursor, keys = self._nodes.checked((yield from self._step(address, request, 1))[0])
            self._add(keys)
            if cursor == b"0":
                return

    def _step(self, address: Address, payload: bytes, replies: int) -> Operation[list[Any]]:
        return self._nodes.send(Exchange(address, payload, replies, is_step=True))

    def _add(self, keys: list[bytes]) -> None:
        found = (self._keys.name(key, self._mark) for key in keys if key.startswith(self._starts))
        self._names += sorted(name for name in found if name is not None)


def parse_share(answer: bytes) -> Share | None:
    """Parses a Redis node's own line of a CLUSTER NODES reply into a `Share`. Returns None if there is no such line.

    A line has these fields: id, address, flags, primary, ping, pong, configuration epoch, link, slots.
    """
    own = next((line.split() for line in answer.splitlines() if b"myself" in line), None)
    if own is None:
        return None
    owned = leaving = 0
    for part in own[8:]:
        first, _, last = part.lstrip(b"[").partition(b"-")
        if b"->-" in part:
            leaving |= 1 << int(first)
        elif b"-<-" not in part:
            owned |= (2 << int(last or first)) - (1 << int(first))
    return Share(owned & ~leaving, own[6])

"""Decides which node a request goes to, and finds out whether the server is a cluster.

Without the option CLUSTER, all requests go to the URL's server. If it refuses a script with keys of two slots, batches
are split by slot from then on. The slot map is used only once there is a second shard: a single one may announce an
address that this host cannot reach, and a proxy that enforces slots has no map.
"""

from typing import Any, Final

from redis.exceptions import AskError, ClusterDownError, MovedError, RedisError

from dref_django.backends.retry import NotSent, ReplyLost

from . import errors
from .connection import Address
from .exchanges import Exchange, Operation, parse_info
from .keys import Keys
from .options import Server
from .resp import pack
from .topology import Topology

ASKING: Final = pack(b"ASKING")
REDIRECTS: Final = 5
"""How often a call may follow a cluster redirect, or be resent with the script's source, before it raises NotSent."""


class Nodes:
    """The Redis servers of one backend. The address None stands for the URL's server, or the Sentinels' primary."""

    def __init__(self, server: Server, keys: Keys, topology: Topology) -> None:
        self._where = server.where
        self._keys = keys
        self._topology = topology
        self._is_detected = server.cluster or bool(server.sentinels)
        self.has_slots = server.cluster
        """Whether the keys of one script must share a slot."""
        self.has_map = server.cluster
        """Whether requests go to the addresses of the slot map."""
        self.writes_index = not server.cluster
        """Whether changes update the index of names. With one shard they do, so a dump also works on a plain server."""
        self.node_timeout = topology.node_timeout

    def detect(self) -> Operation[None]:
        """Asks the server if a script's keys must share a cluster slot. Does nothing once the answer is known."""
        if self._is_detected:
            return
        two_slots = pack(b"EVAL", b"return 1", b"2", self._keys.unused("a"), self._keys.unused("b"))
        (answer,) = yield Exchange(None, two_slots, 1)
        if not isinstance(answer, RedisError):
            self._is_detected = True
        elif isinstance(answer, (AskError, ClusterDownError)) or "same slot" in str(answer):
            (info,) = yield Exchange(None, pack(b"CLUSTER", b"INFO"), 1)
            shards = 0 if isinstance(info, RedisError) else int(parse_info(info).get("cluster_size", 0))
            self.has_slots, self.has_map, self.writes_index = True, shards > 1, shards == 1
            self._is_detected = True

    # --- where to send ------------------------------------------------------------------------------------------

    def owners(self, slots: list[int]) -> Operation[list[Address]]:
        """Returns the node of each slot.

        It waits for a new slot map only if the map is stale, or one of these slots has no working owner. So a failed
        node does not delay calls to the others.
        """
        if not self.has_map:
            return [None] * len(slots)
        topology = self._topology
        if topology.is_stale:
            yield topology.load
        elif any(node is None or node in topology.failed for node in map(topology.known_owner, slots)):
            yield topology.reload
        return [topology.owner(slot) for slot in slots]

    def known_owner(self, slot: int) -> Address:
        """Returns the node of a slot according to the last slot map, or None if it lists none. Does no I/O."""
        return self._topology.known_owner(slot)

    def primaries(self, *, fresh: bool = False) -> Operation[list[Address]]:
        """Returns the addresses of all primaries, with failed ones at the end. `fresh` reloads the slot map first."""
        if not self.has_map:
            return [None]
        if self._topology.is_stale:
            yield self._topology.load
        elif fresh or any(map(self.has_failed, self._topology.primaries())):
            yield self._topology.reload
        return sorted(self._topology.primaries(), key=self.has_failed)

    def has_failed(self, address: Address) -> bool:
        """Whether the last exchange with this node of a cluster failed."""
        return address in self._topology.failed

    def mark_failed(self, address: Address) -> None:
        if address is not None:
            self._topology.failed.add(address)

    def mark_stale(self) -> None:
        """Makes the next operation reload a cluster's slot map."""
        self._topology.is_stale = True

    # --- sending ------------------------------------------------------------------------------------------------

    def send(self, exchange: Exchange) -> Operation[list[Any]]:
        """Sends a request to a Redis node and returns its replies. Remembers whether the node has answered."""
        try:
            answers: list[Any] = yield exchange
        except NotSent, ReplyLost:
            self.mark_failed(exchange.address)
            raise
        if exchange.address is not None:
            self._topology.failed.discard(exchange.address)
        return answers

    def follow(self, redirect: AskError, sender: Address) -> tuple[Address, bytes]:
        """Handles a MOVED or ASK redirect: returns the node it names, and any command (ASKING) to send first."""
        self._is_detected = self.has_slots = self.has_map = True
        self.writes_index = False
        address = redirect.host or (sender or self._topology.seed)[0], redirect.port  # an empty host: the same one
        if not isinstance(redirect, MovedError):
            return address, ASKING
        self.mark_stale()
        return address, b""

    def checked(self, answer: Any) -> Any:
        """Returns `answer`, or raises the matching exception if it is an error reply."""
        if not isinstance(answer, RedisError):
            return answer
        if isinstance(answer, AskError):
            self.follow(answer, None)
        else:
            self.mark_stale()
        raise errors.refused(answer, self._where, self._keys.acl) from answer

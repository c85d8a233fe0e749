"""The types that the core and its driver exchange: settings, the work of one turn, and the node's status."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum
from typing import Any, NamedTuple, Protocol

from .messages import HardState, LogEntry, Members, Message, Snapshot


class Dice(Protocol):
    """The part of `random.Random` that the Raft consensus logic uses."""

    def randrange(self, stop: int, /) -> int: ...


@dataclass(frozen=True, slots=True)
class Config:
    """The settings of one node's consensus logic. Times are in calls of `Raft.tick`; all nodes should agree on them."""

    node_id: str
    election_ticks: int = 10
    """The election timeout. A follower campaigns after one to two times this long (random each time) without a message
    from a leader. A leader sends a heartbeat at each tick, and steps down when no quorum has answered for this long."""
    max_inflight: int = 256
    """Maximum unanswered appends per follower."""
    max_inflight_bytes: int = 8 << 20
    """Maximum bytes of entries in those appends; the last append may exceed the limit."""
    max_batch_bytes: int = 1 << 20
    """Maximum bytes of entries per append; a larger entry is sent alone."""
    chunk_bytes: int = 1 << 20
    """Bytes per snapshot chunk. The next chunk is sent when the follower has answered the last."""


class Role(Enum):
    FOLLOWER = "follower"
    """Also the role of a learner, and of a node that is not a member."""
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Ready(NamedTuple):
    """The work that the consensus logic asks of its caller: what to save, send and apply, in the order of the fields.
    The caller then calls `Raft.advance(ready)`.

    When `must_sync`, first put `hard_state`, `truncate_from`, `snapshot` and `entries` on disk in one transaction and
    make sure that it is durable; `early_messages` may travel meanwhile; then send `messages`; then restore
    the state machine from `snapshot` and apply `committed`; then serve `reads`.
    """

    hard_state: HardState | None
    """The state to save; None if unchanged."""
    must_sync: bool
    """Whether to write to disk now. If not, at most `commit` is new, which may wait for the next write, or be lost."""
    truncate_from: int | None
    """The index from which entries on disk are invalid, or None. Delete them before writing `entries`."""
    entries: tuple[LogEntry, ...]
    """The entries to append to the log on disk."""
    snapshot: Snapshot | None
    """A snapshot from the leader. It replaces the state machine, the log up to its index, and the snapshot on disk.
    (The whole log is invalid then; `truncate_from` deletes the part after the snapshot.)"""
    early_messages: tuple[Message, ...]
    """Messages that may be sent at once, while the disk is written."""
    messages: tuple[Message, ...]
    """Messages to send only after the state in the fields above is durable."""
    committed: tuple[LogEntry, ...]
    """The committed entries to apply, in order. A `Raft` instance returns each entry once."""
    reads: tuple[Any, ...]
    """Contexts of confirmed reads, to be served after `committed` is applied."""
    failed_reads: tuple[Any, ...]
    """Contexts of reads that will not be confirmed (no leader, or a change of leader): ask again."""
    role: Role
    term: int
    leader: str | None


class PeerStatus(NamedTuple):
    """The replication status of another member, as the leader sees it."""

    state: str
    """The leader's `ReplicationState` for this peer: "probe", "replicate" or "snapshot"."""
    match: int
    """The last index known to be on the peer's disk."""
    silent_ticks: int
    """Ticks since the peer's last reply."""
    caught_up: bool
    """Whether the peer has enough of the log to be promoted."""


class RaftStatus(NamedTuple):
    node_id: str
    role: Role
    term: int
    leader: str | None
    commit: int
    applied: int
    last_index: int
    snapshot_index: int
    members: Members
    pending_change: bool
    """Whether a membership change is in the log and not yet committed."""
    transferring_to: str | None
    peers: Mapping[str, PeerStatus]
    """The status of each other member. Empty unless this node leads."""
    last_term: int = 0
    """The term of the last entry."""

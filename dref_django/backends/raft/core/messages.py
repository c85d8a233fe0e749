"""The core's data types: log entries, what is kept on disk, and the messages between nodes.

Everything here is a frozen value. Node ids are non-empty strings. Indexes and terms count from 1; 0 is "before the
first".

Every message begins with `sender`, `to` and `term`. The term is the sender's, with one exception: a PreVote and the
PreVoteReply that grants it carry the term that the candidate *would* campaign in, and change no node's term.
"""

from dataclasses import dataclass
from enum import IntEnum

import msgpack


class EntryKind(IntEnum):
    NOOP = 0
    """The first entry of a leader's term; it only marks a new leader."""
    COMMAND = 1
    """Opaque bytes for the state machine."""
    MEMBERS = 2
    """The encoded Members that are in force from this entry on, committed or not."""


@dataclass(frozen=True, slots=True)
class LogEntry:
    index: int
    term: int
    kind: EntryKind
    data: bytes


@dataclass(frozen=True, slots=True)
class HardState:
    """The state that a node keeps on disk besides its log. `term` and `vote` are durable before any message that
    depends on them; `commit` is a hint that saves work after a restart, and may lag."""

    term: int = 0
    vote: str = ""
    """Whom this node voted for in `term`; empty: no one yet."""
    commit: int = 0


@dataclass(frozen=True, slots=True)
class Members:
    """The nodes of the cluster: voters elect the leader and count for commits, learners only receive the log."""

    voters: frozenset[str] = frozenset()
    learners: frozenset[str] = frozenset()

    def __contains__(self, node: object) -> bool:
        return node in self.voters or node in self.learners

    def encode(self) -> bytes:
        """Encodes the ids of the cluster's voters and learners. Equal sets give equal bytes on every node."""
        encoded: bytes = msgpack.packb([sorted(self.voters), sorted(self.learners)])
        return encoded

    @classmethod
    def decode(cls, data: bytes) -> Members:
        """Returns the members that `data` encodes. Raises ValueError if it is not a valid encoding."""
        try:
            voters, learners = msgpack.unpackb(data)
            members = cls(node_ids(voters), node_ids(learners))
        except (ValueError, TypeError, msgpack.UnpackException) as error:
            raise ValueError(f"invalid encoding of members: {error}") from error
        if members.voters & members.learners:
            raise ValueError("invalid encoding of members: a node cannot be voter and learner")
        return members


def node_ids(names: object) -> frozenset[str]:
    """Validates a decoded list of node ids. Raises ValueError."""
    if not isinstance(names, list) or not all(isinstance(name, str) and name for name in names):
        raise ValueError("node ids must be non-empty strings")
    return frozenset(names)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state machine after applying everything up to and including `index`, with the members of that moment."""

    index: int
    term: int
    members: Members
    data: bytes


@dataclass(frozen=True, slots=True)
class Message:
    """The base class of the messages between nodes, with the fields that all of them have."""

    sender: str
    to: str
    term: int


@dataclass(frozen=True, slots=True)
class PreVote(Message):
    """Asks a node whether it would vote for the sender in `term`, so that a cut-off node starts no election."""

    last_index: int
    last_term: int


@dataclass(frozen=True, slots=True)
class PreVoteReply(Message):
    """The reply to a `PreVote`. `term` is the requested term if granted, otherwise the sender's own."""

    granted: bool


@dataclass(frozen=True, slots=True)
class Vote(Message):
    """Requests a vote in `term`. `forced` marks a leadership transfer: nodes vote although their leader is active."""

    last_index: int
    last_term: int
    forced: bool


@dataclass(frozen=True, slots=True)
class VoteReply(Message):
    granted: bool


@dataclass(frozen=True, slots=True)
class AppendEntries(Message):
    """The leader's request to append `entries` after (prev_index, prev_term). It also carries the commit index."""

    prev_index: int
    prev_term: int
    commit: int
    entries: tuple[LogEntry, ...]


@dataclass(frozen=True, slots=True)
class AppendEntriesReply(Message):
    """The reply to `AppendEntries`, to a snapshot chunk after which no more are needed, and to an outdated leader.

    With `success`, all entries up to `index` are on the sender's disk and match the log of the leader of `term`.

    Otherwise `index` is the refused prev_index, and (hint_index, hint_term) is the last entry of the sender's log at
    which the two logs might still agree (hint_term 0: unknown). In the reply to an outdated leader, all three are 0.
    """

    success: bool
    index: int
    hint_index: int
    hint_term: int


@dataclass(frozen=True, slots=True)
class Heartbeat(Message):
    """Tells a follower that the leader is alive. `commit` never exceeds what `to` has acknowledged to this leader.

    `round` counts up within a term. A reply repeats it, which proves that the follower still accepted this leader after
    the round began. Round 0 only carries the commit index and is not answered.
    """

    commit: int
    round: int


@dataclass(frozen=True, slots=True)
class HeartbeatReply(Message):
    round: int


@dataclass(frozen=True, slots=True)
class SnapshotChunk(Message):
    """A part of the snapshot at (index, snapshot_term), starting at `offset`. The whole snapshot has `total` bytes."""

    index: int
    snapshot_term: int
    members: Members
    total: int
    offset: int
    data: bytes


@dataclass(frozen=True, slots=True)
class SnapshotReply(Message):
    """The reply to a `SnapshotChunk`: the sender has the first `offset` bytes of the snapshot at `index`. The last
    chunk is confirmed with an `AppendEntriesReply` instead."""

    index: int
    offset: int


@dataclass(frozen=True, slots=True)
class TimeoutNow(Message):
    """Tells the receiver to campaign at once, which transfers leadership to it."""


@dataclass(frozen=True, slots=True)
class AddLearner:
    """A membership change that adds `node` as a learner: it receives the log, but has no vote yet."""

    node: str


@dataclass(frozen=True, slots=True)
class Promote:
    """A membership change that makes the learner `node` a voter. It is rejected until the learner has caught up."""

    node: str


@dataclass(frozen=True, slots=True)
class Demote:
    """A membership change that makes the voter `node` a learner."""

    node: str


@dataclass(frozen=True, slots=True)
class Remove:
    """A membership change that removes `node`, a voter or a learner, from the cluster."""

    node: str


type Change = AddLearner | Promote | Demote | Remove

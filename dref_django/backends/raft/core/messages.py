"""The core's data types: log entries, what is kept on disk, and the messages between nodes.

Everything here is a frozen value. Node ids are non-empty strings. Indexes and terms count from 1; 0 is "before the
first".

Every message begins with `sender`, `to` and `term`. The term is the sender's, with one exception: a PreVote and the
PreVoteReply that grants it carry the term that the candidate *would* campaign in, and change no node's term.
"""

from __future__ import annotations

from dataclasses import dataclass
from enum import IntEnum
from typing import TypeAlias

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
    """What a node must never forget. `term` and `vote` are durable before any message that depends on them; `commit`
    is a hint that saves work after a restart, and may lag."""

    term: int = 0
    vote: str = ""
    """Whom this node voted for in `term`; empty: no one yet."""
    commit: int = 0


@dataclass(frozen=True, slots=True)
class Members:
    """Who belongs to the cluster: voters elect and count for commits, learners only receive the log."""

    voters: frozenset[str] = frozenset()
    learners: frozenset[str] = frozenset()

    def __contains__(self, node: object) -> bool:
        return node in self.voters or node in self.learners

    def encode(self) -> bytes:
        """The same bytes for the same members, on every node."""
        encoded: bytes = msgpack.packb([sorted(self.voters), sorted(self.learners)])
        return encoded

    @classmethod
    def decode(cls, data: bytes) -> Members:
        """Raises ValueError if `data` is not a valid encoding of members."""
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
    """What every message begins with."""

    sender: str
    to: str
    term: int


@dataclass(frozen=True, slots=True)
class PreVote(Message):
    """Asks whether `to` would vote in `term`. Sent before a campaign, so that a cut-off node disturbs no one."""

    last_index: int
    last_term: int


@dataclass(frozen=True, slots=True)
class PreVoteReply(Message):
    """`term` is the requested term if granted, otherwise the sender's own."""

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
    """The entries after (prev_index, prev_term), and how far this leader knows the log to be committed."""

    prev_index: int
    prev_term: int
    commit: int
    entries: tuple[LogEntry, ...]


@dataclass(frozen=True, slots=True)
class AppendEntriesReply(Message):
    """`success`: all entries up to `index` are on the sender's disk and match the log of the leader of `term`.

    Otherwise `index` is the refused prev_index, and (hint_index, hint_term) is the last entry of the sender's log at
    which the two logs might still agree (hint_term 0: unknown).
    """

    success: bool
    index: int
    hint_index: int
    hint_term: int


@dataclass(frozen=True, slots=True)
class Heartbeat(Message):
    """The leader is alive. `commit` never goes beyond what `to` has acknowledged to this leader.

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
    """The sender has the first `offset` bytes of the snapshot at `index`. AppendEntriesReply confirms the end."""

    index: int
    offset: int


@dataclass(frozen=True, slots=True)
class TimeoutNow(Message):
    """Leadership transfer: the receiver must campaign at once."""


@dataclass(frozen=True, slots=True)
class AddLearner:
    """`node` receives the log from now on and has no vote yet."""

    node: str


@dataclass(frozen=True, slots=True)
class Promote:
    """The learner `node` becomes a voter; refused until it has caught up."""

    node: str


@dataclass(frozen=True, slots=True)
class Demote:
    """`node`, a voter, becomes a learner."""

    node: str


@dataclass(frozen=True, slots=True)
class Remove:
    """`node`, a voter or a learner, is no longer a member."""

    node: str


Change: TypeAlias = AddLearner | Promote | Demote | Remove

"""The follower role: receives the log from a leader. Learners and nodes without a cluster have this role too."""

from collections.abc import Callable
from typing import Any

from .messages import (
    AppendEntries,
    AppendEntriesReply,
    Heartbeat,
    HeartbeatReply,
    Message,
    Snapshot,
    SnapshotChunk,
    SnapshotReply,
    TimeoutNow,
)
from .ready import Role
lazy from .replica import Replica


class FollowerRole:
    name = Role.FOLLOWER

    def __init__(self, replica: Replica, leader: str | None) -> None:
        self.leader = leader
        self._replica = replica
        self._elapsed = 0
        self._timeout = replica.config.election_ticks + replica.random.randrange(replica.config.election_ticks)
        self._incoming_index = 0
        self._incoming = bytearray()
        """The bytes received so far of the leader's snapshot at `_incoming_index`."""
        self.handlers: dict[type[Message], Callable[[Any], None]] = {
            AppendEntries: self._on_append,
            Heartbeat: self._on_heartbeat,
            SnapshotChunk: self._on_chunk,
            TimeoutNow: self._on_timeout_now,
        }

    def tick(self) -> None:
        self._elapsed += 1
        replica = self._replica
        if replica.members.voters == {replica.node_id}:
            replica.campaign(pre=True)  # there is no one to wait for
        elif self._elapsed >= self._timeout:
            if replica.is_electable():
                replica.campaign(pre=True)
            else:
                self._elapsed = 0
                self.leader = None

    def has_active_leader(self) -> bool:
        """Whether the leader has sent a message within the election time-out. If so, this node votes for no other node,
        except in a leadership transfer."""
        return self.leader is not None and self._elapsed < self._replica.config.election_ticks

    def _note_leader(self, leader: str) -> None:
        self.leader = leader
        self._elapsed = 0

    # The log

    def _on_append(self, message: AppendEntries) -> None:
        self._note_leader(message.sender)
        replica, log = self._replica, self._replica.log
        if message.prev_index < log.commit:
            # The message is delayed, or the leader does not know this log's length yet. Committed entries always match.
            self._acknowledge(message, log.commit)
        elif log.term_at(message.prev_index) == message.prev_term:
            last = message.prev_index + len(message.entries)
            self._merge(message)
            replica.commit_to(min(message.commit, last))  # beyond `last` nothing is known to match
            self._acknowledge(message, last)
        else:
            index, term = log.last_agreement(message.prev_index, message.prev_term)
            replica.outbox.append(
                AppendEntriesReply(
                    replica.node_id, message.sender, replica.term, False, message.prev_index, index, term
                )
            )

    def _merge(self, message: AppendEntries) -> None:
        """Appends the new entries. Truncates only at a conflict: entries after a match may have been acknowledged, and
        a delayed or repeated message must not remove them."""
        replica, log = self._replica, self._replica.log
        entries = message.entries
        if message.prev_index == log.last_index:
            replica.append(entries)
            return
        for at, entry in enumerate(entries):
            term = log.term_at(entry.index)
            if term != entry.term:
                if term is not None:
                    replica.truncate(entry.index)
                replica.append(entries[at:])
                return

    def _acknowledge(self, message: AppendEntries | SnapshotChunk, index: int) -> None:
        """Queues a reply that confirms the log up to `index`. It is sent only after all changes so far are on disk."""
        replica = self._replica
        replica.outbox.append(AppendEntriesReply(replica.node_id, message.sender, replica.term, True, index, 0, 0))

    def _on_heartbeat(self, message: Heartbeat) -> None:
        self._note_leader(message.sender)
        replica = self._replica
        replica.commit_to(message.commit)
        if message.round:
            replica.early.append(HeartbeatReply(replica.node_id, message.sender, replica.term, message.round))

    # Snapshots

    def _on_chunk(self, message: SnapshotChunk) -> None:
        self._note_leader(message.sender)
        replica, log = self._replica, self._replica.log
        if message.index <= log.commit:
            self._acknowledge(message, log.commit)
        elif log.term_at(message.index) == message.snapshot_term:
            # The log has all entries that the snapshot covers; later entries are kept.
            replica.commit_to(message.index)
            self._acknowledge(message, message.index)
        else:
            self._collect(message)

    def _collect(self, message: SnapshotChunk) -> None:
        """Buffers a chunk of the leader's snapshot, which is installed and acknowledged only when it is complete."""
        replica = self._replica
        if message.index < self._incoming_index:
            return  # delayed: the leader has sent a newer snapshot meanwhile
        if message.index > self._incoming_index:
            self._incoming_index, self._incoming = message.index, bytearray()
        if message.offset == len(self._incoming):
            self._incoming.extend(message.data)
        size = len(self._incoming)
        if size == message.total:
            data, self._incoming = bytes(self._incoming), bytearray()
            replica.install(Snapshot(message.index, message.snapshot_term, message.members, data))
            self._acknowledge(message, message.index)
        else:
            replica.early.append(SnapshotReply(replica.node_id, message.sender, replica.term, message.index, size))

    # Leadership transfer

    def _on_timeout_now(self, message: TimeoutNow) -> None:
        if self._replica.is_electable():
            self._replica.campaign(pre=False, forced=True)

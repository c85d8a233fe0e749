"""One follower as its leader sees it: how far the two logs are known to agree, and what it is sent next."""

from collections import deque
from enum import Enum

from .log import ENTRY_OVERHEAD
from .messages import AppendEntries, AppendEntriesReply, Heartbeat, LogEntry, Snapshot, SnapshotChunk, SnapshotReply
lazy from .replica import Replica


class ReplicationState(Enum):
    PROBE = "probe"
    """The match index is unknown. The leader sends one append, and the next after its reply or a heartbeat reply."""
    REPLICATE = "replicate"
    """The logs agree up to `match`. The leader sends appends without waiting for replies, so `next` runs ahead."""
    SNAPSHOT = "snapshot"
    """The follower needs entries that were compacted. The leader sends a snapshot, and no entries meanwhile."""


class Progress:
    """The replication state of one follower, kept by the leader for one term.

    Invariants: match < next; match never goes back; outside REPLICATE at most one probe or snapshot chunk is in flight.
    """

    def __init__(self, replica: Replica, peer: str, now: int) -> None:
        self.state = ReplicationState.PROBE
        self.match = 0
        """The index up to which the follower's log is known to be on disk and equal to the leader's."""
        self.replied_at = now
        """The leader's tick at the follower's last reply. A new leader assumes that all followers are alive."""
        self.round = 0
        """The latest heartbeat round that the follower answered."""
        self.leaving_at: int | None = None
        """For a removed member: the tick at which replication ends. Until then it can learn of its removal."""
        self._replica = replica
        self._peer = peer
        self._next = replica.log.last_index + 1
        self._probing = False
        """In PROBE: an append is under way."""
        self._sent_commit = 0
        """The commit index that was last sent to the follower."""
        self._last_match = -1
        """`match` at the last heartbeat reply. If it has not changed since, an append may have been lost."""
        self._snapshot: Snapshot | None = None
        """In SNAPSHOT: the snapshot being sent. Its transfer is completed even if a newer snapshot exists."""
        self._offset = 0
        """Bytes of the snapshot that the follower has confirmed. The chunk that begins there is in flight."""
        self._resend_at = 0
        """The tick at which that chunk counts as lost."""
        self._resend_ticks = 0
        """The resend timeout. Each chunk doubles it and each reply halves it, so resends cannot fill a slow network."""
        self._inflight: deque[tuple[int, int]] = deque()  # last index and bytes of each append
        self._flight_bytes = 0

    def _enter(self, state: ReplicationState, next_index: int) -> None:
        self.state = state
        self._next = max(next_index, self.match + 1)
        self._probing = False
        self._snapshot = None
        self._offset = self._resend_at = 0
        self._resend_ticks = self._replica.config.election_ticks
        self._inflight.clear()
        self._flight_bytes = 0

    def probe(self) -> None:
        """Goes back to searching for the point where the follower's log matches, after messages to it were dropped."""
        self._enter(ReplicationState.PROBE, self.match + 1)

    # Messages to the follower

    def send(self, now: int) -> None:
        """Sends the follower the log entries or the snapshot chunk that are due; otherwise the commit index, if new."""
        log, config = self._replica.log, self._replica.config
        if self._next <= log.base and not self._probing and self.state is not ReplicationState.SNAPSHOT:
            self._enter(ReplicationState.SNAPSHOT, self._next)
            self._snapshot = self._replica.snapshot
        if self.state is ReplicationState.SNAPSHOT:
            self._send_chunk(now)
            return
        if self.state is ReplicationState.PROBE and not self._probing:
            self._probing = True
            self._append(log.slice(self._next, config.max_batch_bytes))
        while self.state is ReplicationState.REPLICATE and self._next <= log.last_index and self._has_room():
            entries = log.slice(self._next, config.max_batch_bytes)
            self._append(entries)
            size = sum(len(entry.data) for entry in entries) + ENTRY_OVERHEAD * len(entries)
            self._next = entries[-1].index + 1
            self._inflight.append((entries[-1].index, size))
            self._flight_bytes += size
        if self._sent_commit < min(self.match, log.commit):
            self.heartbeat(0)

    def _has_room(self) -> bool:
        config = self._replica.config
        return len(self._inflight) < config.max_inflight and self._flight_bytes < config.max_inflight_bytes

    def _append(self, entries: tuple[LogEntry, ...]) -> None:
        replica, log, previous = self._replica, self._replica.log, self._next - 1
        self._sent_commit = log.commit
        term = log.term_at(previous) or 0
        replica.early.append(
            AppendEntries(replica.node_id, self._peer, replica.term, previous, term, log.commit, entries)
        )

    def heartbeat(self, number: int) -> None:
        replica = self._replica
        # Beyond its match the follower's log may hold entries of other leaders.
        self._sent_commit = min(self.match, replica.log.commit)
        replica.early.append(Heartbeat(replica.node_id, self._peer, replica.term, self._sent_commit, number))

    def _send_chunk(self, now: int) -> None:
        """Sends the next snapshot chunk once the follower has answered the previous one, or resends on a timeout.

        It sends nothing to a follower that has not replied for an election timeout.
        """
        replica, snapshot, offset = self._replica, self._snapshot, self._offset
        is_silent = now - self.replied_at >= replica.config.election_ticks
        if snapshot is None or is_silent or now < self._resend_at:
            return
        self._resend_at = now + self._resend_ticks
        self._resend_ticks *= 2
        data = snapshot.data[offset : offset + replica.config.chunk_bytes]
        place, total = (snapshot.index, snapshot.term, snapshot.members), len(snapshot.data)
        replica.early.append(SnapshotChunk(replica.node_id, self._peer, replica.term, *place, total, offset, data))

    # Replies from the follower

    def acknowledged(self, index: int) -> None:
        """Records that all entries up to `index` match and are on the follower's disk."""
        self.match = max(self.match, index)
        self._next = max(self._next, self.match + 1)
        while self._inflight and self._inflight[0][0] <= index:
            self._flight_bytes -= self._inflight.popleft()[1]
        if self.state is not ReplicationState.REPLICATE and self._agrees(index):
            self._enter(ReplicationState.REPLICATE, self.match + 1)

    def _agrees(self, index: int) -> bool:
        """Whether the follower's reply for `index` shows how far its log matches the leader's, so that normal
        replication can start. An outdated reply does not."""
        if self._snapshot is None:
            return index == self.match
        return self.match >= min(self._snapshot.index, self._replica.log.base)

    def refused(self, message: AppendEntriesReply) -> None:
        """Handles a refused append: the follower has no matching entry at `message.index`. Its hint is the last entry
        at which the logs could agree. The leader then skips its own entries that the hint rules out (section 5.3 of the
        Raft paper, in both directions), so that each round trip skips at least one whole term."""
        if message.index <= self.match or self.state is ReplicationState.SNAPSHOT:
            return  # an old answer
        if self.state is ReplicationState.PROBE and message.index != self._next - 1:
            return
        index = message.hint_index
        if message.hint_term:
            index, _ = self._replica.log.last_agreement(index, message.hint_term)
        self._enter(ReplicationState.PROBE, min(message.index, index + 1))

    def heartbeat_answered(self, number: int) -> None:
        """Records a heartbeat reply. The follower is alive, so appends that may have been lost are retried."""
        self.round = max(self.round, number)
        self._probing = False
        if self.state is ReplicationState.REPLICATE and self._inflight and self._last_match == self.match:
            self._append(())  # refused if anything before it is missing
        self._last_match = self.match

    def chunk_answered(self, message: SnapshotReply) -> None:
        """Continues the snapshot transfer at the offset that the follower reports. A restart can lower that offset."""
        if self._snapshot is None or self._snapshot.index != message.index:
            return
        if message.offset != self._offset:  # ignore a duplicate reply: it would duplicate all later chunks
            self._offset, self._resend_at = message.offset, 0
            self._resend_ticks = max(self._resend_ticks // 2, self._replica.config.election_ticks)

"""The leader: replicates its log, commits what a quorum has on disk, confirms reads, changes members, hands over."""

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from .errors import NotLeader, RaftError
from .membership import changed, quorum, reached_by_quorum
from .messages import (
    AppendEntriesReply,
    Change,
    EntryKind,
    HeartbeatReply,
    LogEntry,
    Message,
    Promote,
    SnapshotReply,
    TimeoutNow,
)
from .progress import Progress, ReplicationState
from .ready import PeerStatus, Role
lazy from .replica import Replica

REMOVED_TIMEOUTS = 4
"""The number of election timeouts for which a removed node is still sent the log, so that it learns of its removal."""


class LeaderRole:
    name = Role.LEADER

    def __init__(self, replica: Replica) -> None:
        self.leader: str | None = replica.node_id
        self.dirty = True
        """Whether `flush` may have something to send."""
        self.now = 0
        self.progress: dict[str, Progress] = {}
        self.transfer_to: str | None = None
        self._replica = replica
        self._transfer_until = 0
        self._term_start = 0
        self._commit_at_heartbeat = 0
        self._round = 1
        """The latest round of heartbeats."""
        self._asked: list[object] = []
        """Contexts of reads for which no round has begun."""
        self._confirming: deque[tuple[int, int, list[object]]] = deque()
        """Reads that wait for a round: the round, the commit index when it began, and the contexts."""
        self.handlers: dict[type[Message], Callable[[Any], None]] = {
            AppendEntriesReply: self._on_append_reply,
            HeartbeatReply: self._on_heartbeat_reply,
            SnapshotReply: self._on_snapshot_reply,
        }

    def start(self) -> None:
        """Appends an empty entry: entries of earlier terms can be committed only together with one of this term."""
        self._term_start = self._replica.log.last_index + 1
        self._follow_members()
        self._append([(EntryKind.NOOP, b"")])

    def _append(self, items: Sequence[tuple[EntryKind, bytes]]) -> int:
        """Appends entries of this term to the log, and returns the index of the first."""
        replica = self._replica
        first = replica.log.last_index + 1
        replica.append([LogEntry(index, replica.term, kind, data) for index, (kind, data) in enumerate(items, first)])
        self.dirty = True
        return first

    def _follow_members(self) -> None:
        """Starts to replicate the Raft log to new members, and schedules the end of replication to removed members."""
        members, me = self._replica.members, self._replica.node_id
        for peer in sorted((members.voters | members.learners) - {me}):
            progress = self.progress.setdefault(peer, Progress(self._replica, peer, self.now))
            progress.leaving_at = None
        for peer, progress in self.progress.items():
            if peer not in members and progress.leaving_at is None:
                progress.leaving_at = self.now + REMOVED_TIMEOUTS * self._replica.config.election_ticks

    # Called by the driver

    def propose(self, commands: Sequence[bytes]) -> int:
        self._check_not_handing_over()
        return self._append([(EntryKind.COMMAND, data) for data in commands])

    def propose_members(self, change: Change) -> int:
        self._check_not_handing_over()
        replica = self._replica
        if replica.history.index > replica.log.commit:
            raise RaftError("another change of members is not committed yet")
        if not self._knows_commit():
            # Otherwise the quorums of this change and of an earlier leader's uncommitted change might not overlap.
            raise RaftError("this leader has not committed an entry of its term yet")
        members = changed(replica.members, change)
        if isinstance(change, Promote) and not self._has_caught_up(self.progress[change.node]):
            raise RaftError(f"{change.node} has not caught up yet")
        if not self._has_quorum(members.voters):
            raise RaftError("no majority of the voters would be alive")
        index = self._append([(EntryKind.MEMBERS, members.encode())])
        self._follow_members()
        self._count_commit()  # with fewer voters, earlier entries may have a quorum now
        return index

    def read(self, context: object, witness: str) -> None:
        """Starts to confirm that this node still leads, as a linearizable read requires. `context` identifies the read,
        and later appears in the replica's `reads` or `failed_reads`. `witness` is a node that was still in this term
        after the read was requested, or "" if there is none."""
        if witness and self._is_quorum_with(witness) and self._knows_commit():
            self._replica.reads.append((self._replica.log.commit, context))
        else:
            self._asked.append(context)
            self.dirty = True

    def transfer(self, to: str | None) -> None:
        if to == self._replica.node_id:
            raise RaftError(f"{to} is already the leader")
        voters = [peer for peer in self._replica.members.voters if peer != self.leader and self._is_alive(peer)]
        if to is None:
            if not voters:
                raise RaftError("no other voter is alive")
            to = max(sorted(voters), key=lambda peer: self.progress[peer].match)
        elif to not in voters:
            raise RaftError(f"{to} is not a voter, or not alive")
        self.transfer_to = to
        self._transfer_until = self.now + self._replica.config.election_ticks
        self._hand_over()

    def _check_not_handing_over(self) -> None:
        if self.transfer_to is not None:
            raise NotLeader(None)

    def _hand_over(self) -> None:
        """Tells the target of a leadership transfer to start an election now, if it already has the whole log."""
        replica, to = self._replica, self.transfer_to
        if to is not None and self.progress[to].match == replica.log.last_index:
            replica.early.append(TimeoutNow(replica.node_id, to, replica.term))

    # Time

    def tick(self) -> None:
        self.now += 1
        if not self._has_quorum(self._replica.members.voters):
            self._replica.follow(self._replica.term, None)
            return
        if self.transfer_to is not None and self.now >= self._transfer_until:
            self.transfer_to = None
        for peer in [p for p, progress in self.progress.items() if progress.leaving_at == self.now]:
            del self.progress[peer]
        self._commit_at_heartbeat = self._replica.log.commit
        self._send_heartbeats()
        self._hand_over()

    def _has_quorum(self, voters: frozenset[str]) -> bool:
        """Whether a majority of `voters` is alive. A leader without one steps down, so that clients move on."""
        return sum(map(self._is_alive, voters)) >= quorum(voters)

    def _is_alive(self, node: str) -> bool:
        if node == self._replica.node_id:
            return True
        progress = self.progress.get(node)
        return progress is not None and self.now - progress.replied_at < self._replica.config.election_ticks

    def _has_caught_up(self, progress: Progress) -> bool:
        """Whether a follower is replicating normally, and has all log entries that were committed at the last
        heartbeat. Under load, no follower has the very last entry."""
        return progress.state is ReplicationState.REPLICATE and progress.match >= self._commit_at_heartbeat

    def has_active_leader(self) -> bool:
        return True

    # Answers

    def _note_alive(self, peer: str) -> Progress | None:
        progress = self.progress.get(peer)
        if progress is not None:
            progress.replied_at = self.now
        return progress

    def _on_append_reply(self, message: AppendEntriesReply) -> None:
        progress = self._note_alive(message.sender)
        if progress is None or message.index > self._replica.log.last_index:
            return
        self.dirty = True
        if not message.success:
            progress.refused(message)
            return
        before = progress.match
        progress.acknowledged(message.index)
        if progress.match > before:
            if progress.match > self._replica.log.commit:
                self._count_commit()
            if self.transfer_to == message.sender:
                self._hand_over()

    def _on_heartbeat_reply(self, message: HeartbeatReply) -> None:
        progress = self._note_alive(message.sender)
        if progress is None:
            return
        progress.heartbeat_answered(message.round)
        self._confirm_reads()
        self.dirty = True

    def _on_snapshot_reply(self, message: SnapshotReply) -> None:
        progress = self._note_alive(message.sender)
        if progress is not None:
            progress.chunk_answered(message)
            self.dirty = True

    # Commit

    def on_persisted(self) -> None:
        """Advances the commit index if possible, after more of this node's own log has reached the disk."""
        if self._replica.log.persisted > self._replica.log.commit:
            self._count_commit()

    def _count_commit(self) -> None:
        replica, log = self._replica, self._replica.log
        voters = replica.members.voters
        index = reached_by_quorum((self._match(voter) for voter in voters), voters)
        if index > log.commit and self._may_commit(index):
            replica.commit_to(index)
            self.dirty = True
            if replica.node_id not in voters and replica.history.index <= index:
                self._resign()

    def _may_commit(self, index: int) -> bool:
        """Whether the entry at `index` is of this term, and so may be committed once a quorum has it. An earlier term's
        entry may be on a quorum's disks and still be replaced (figure 8 of the Raft paper)."""
        return self._replica.log.term_at(index) == self._replica.term

    def _match(self, voter: str) -> int:
        return self._replica.log.persisted if voter == self._replica.node_id else self.progress[voter].match

    def _resign(self) -> None:
        """Steps down after this node's removal as a voter commits, and tells the most up-to-date voter to campaign."""
        replica = self._replica
        self.flush()
        successor = max(sorted(replica.members.voters), key=self._match)
        replica.early.append(TimeoutNow(replica.node_id, successor, replica.term))
        replica.follow(replica.term, None)

    def _knows_commit(self) -> bool:
        """Whether an entry of this term is committed. Only then does `commit` cover all commits of earlier leaders."""
        return self._replica.log.commit >= self._term_start

    # Reads

    def _is_quorum_with(self, peer: str) -> bool:
        """Whether this node and `peer` are a quorum (as with three voters), so that a read needs no heartbeat round.

        A read that `peer` relays in this term proves as much as a heartbeat reply: when the read was requested, the
        peer had not voted in a later term.
        """
        voters = self._replica.members.voters
        return len({self._replica.node_id, peer} & voters) >= quorum(voters)

    def _confirm_reads(self) -> None:
        """Confirms each waiting read once a quorum has answered the heartbeats sent for that read, or later ones."""
        voters = self._replica.members.voters
        answered = reached_by_quorum((self._answered_round(voter) for voter in voters), voters)
        while self._confirming and self._confirming[0][0] <= answered:
            _, index, contexts = self._confirming.popleft()
            self._replica.reads.extend((index, context) for context in contexts)

    def _answered_round(self, voter: str) -> int:
        return self._round if voter == self._replica.node_id else self.progress[voter].round

    def fail_reads(self) -> None:
        """Fails all unconfirmed reads. Called when this node stops leading."""
        for contexts in (self._asked, *(contexts for _, _, contexts in self._confirming)):
            self._replica.failed_reads.extend(contexts)

    # Messages

    def flush(self) -> None:
        """Queues the messages that replicate new log entries, and the heartbeats that confirm pending reads."""
        self.dirty = False
        if self._asked and self._knows_commit():
            self._round += 1
            self._confirming.append((self._round, self._replica.log.commit, self._asked))
            self._asked = []
            self._send_heartbeats()
            self._confirm_reads()  # a single voter is its own quorum
        for progress in self.progress.values():
            progress.send(self.now)

    def _send_heartbeats(self) -> None:
        for progress in self.progress.values():
            progress.heartbeat(self._round)

    def report_unreachable(self, peer: str) -> None:
        progress = self.progress.get(peer)
        if progress is not None and progress.state is ReplicationState.REPLICATE:
            progress.probe()
            self.dirty = True

    def peers(self) -> dict[str, PeerStatus]:
        return {
            peer: PeerStatus(each.state.value, each.match, self.now - each.replied_at, self._has_caught_up(each))
            for peer, each in self.progress.items()
        }

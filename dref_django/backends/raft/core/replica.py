"""State and messages that all roles share: term, vote, log, members, and the changes of role."""

from collections.abc import Sequence

from .candidate import CandidateRole
from .follower import FollowerRole
from .leader import LeaderRole
from .log import RaftLog
from .membership import MembershipHistory
from .messages import (
    AppendEntries,
    AppendEntriesReply,
    HardState,
    Heartbeat,
    LogEntry,
    Members,
    Message,
    PreVote,
    PreVoteReply,
    Snapshot,
    SnapshotChunk,
    Vote,
    VoteReply,
)
from .ready import Config, Dice

FROM_LEADER = (AppendEntries, Heartbeat, SnapshotChunk)


class Replica:
    def __init__(
        self,
        config: Config,
        hard_state: HardState,
        snapshot: Snapshot | None,
        entries: Sequence[LogEntry],
        random: Dice,
    ) -> None:
        self.config = config
        self.node_id = config.node_id
        self.random = random
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.log = RaftLog(snapshot, entries, hard_state.commit)
        self.history = MembershipHistory(snapshot, self.log)
        self.snapshot = snapshot
        """The latest snapshot, for followers that need compacted entries."""
        self.received: Snapshot | None = None
        """A snapshot from the leader that is installed, but not yet given to the driver."""
        self.outbox: list[Message] = []
        """Messages to send once all changes so far are on disk."""
        self.early: list[Message] = []
        """Messages to send at once."""
        self.reads: list[tuple[int, object]] = []
        """Confirmed reads: the index that must be applied first, and the context."""
        self.failed_reads: list[object] = []
        self.role: FollowerRole | CandidateRole | LeaderRole = FollowerRole(self, None)
        """Holds the state of the current role, and is replaced at each change of role. Its `handlers` take the messages
        of the current term that concern the role; others, except requests for votes, are dropped."""

    @property
    def members(self) -> Members:
        return self.history.current

    def is_electable(self) -> bool:
        """Whether this node may stand for election: it is a voter, or its removal as a voter is not committed yet.

        Other nodes may lack the removal, and then cannot elect anyone else (section 4.2.2 of the Raft dissertation).
        """
        if self.node_id in self.members.voters:
            return True
        return self.history.index > self.log.commit and self.node_id in self.history.as_of(self.log.commit).voters

    # Messages

    def step(self, message: Message) -> None:
        if message.term != self.term and not self._is_of_this_term(message):
            return
        handler = self.role.handlers.get(type(message))
        if handler is not None:
            handler(message)
        elif isinstance(message, PreVote):
            self._on_pre_vote(message)
        elif isinstance(message, Vote):
            self._on_vote(message)

    def _is_of_this_term(self, message: Message) -> bool:
        """Whether to handle a message whose term differs from ours. May adopt a higher term; refuses a lower one."""
        if message.term < self.term:
            self._refuse_outdated(message)
            return False
        if isinstance(message, PreVote) or (isinstance(message, PreVoteReply) and message.granted):
            return True
        if isinstance(message, Vote) and not message.forced and self.role.has_active_leader():
            return False
        self.follow(message.term, message.sender if isinstance(message, FROM_LEADER) else None)
        return True

    def _refuse_outdated(self, message: Message) -> None:
        # The refusal carries our newer term, so that the sender steps down, or catches up and can be elected.
        to, term = message.sender, self.term
        if isinstance(message, FROM_LEADER):
            self.outbox.append(AppendEntriesReply(self.node_id, to, term, False, 0, 0, 0))
        elif isinstance(message, Vote):
            self.outbox.append(VoteReply(self.node_id, to, term, False))
        elif isinstance(message, PreVote):
            self.outbox.append(PreVoteReply(self.node_id, to, term, False))

    def _on_pre_vote(self, message: PreVote) -> None:
        granted = (
            message.term > self.term
            and not self.role.has_active_leader()
            and self.log.is_up_to_date(message.last_index, message.last_term)
        )
        term = message.term if granted else self.term
        self.outbox.append(PreVoteReply(self.node_id, message.sender, term, granted))

    def _on_vote(self, message: Vote) -> None:
        granted = self.may_vote(message.sender) and self.log.is_up_to_date(message.last_index, message.last_term)
        if granted and not self.vote:
            self.vote = message.sender
            self.follow(self.term, None)  # restarts the election time-out
        self.outbox.append(VoteReply(self.node_id, message.sender, self.term, granted))

    def may_vote(self, candidate: str) -> bool:
        """Whether this node may give `candidate` its one vote of this term.

        It repeats that vote if the same candidate asks again, but casts no new one while it knows a leader.
        """
        return self.vote == candidate or (not self.vote and self.role.leader is None)

    # Changes of role

    def follow(self, term: int, leader: str | None) -> None:
        if isinstance(self.role, LeaderRole):
            self.role.fail_reads()
        if term > self.term:
            self.term, self.vote = term, ""
        self.role = FollowerRole(self, leader)

    def campaign(self, *, pre: bool, forced: bool = False) -> None:
        if not pre:
            self.term, self.vote = self.term + 1, self.node_id
        candidate = CandidateRole(self, pre=pre, forced=forced)
        self.role = candidate
        candidate.start()

    def lead(self) -> None:
        leader = LeaderRole(self)
        self.role = leader
        leader.start()

    # The log

    def append(self, entries: Sequence[LogEntry]) -> None:
        self.log.append(entries)
        self.history.append(entries)

    def truncate(self, index: int) -> None:
        self.log.truncate(index)
        self.history.truncate(index)

    def commit_to(self, index: int) -> None:
        if index > self.log.commit:
            self.log.commit = min(index, self.log.last_index)

    def install(self, snapshot: Snapshot) -> None:
        self.log.restore(snapshot)
        self.history.restore(snapshot)
        self.snapshot = self.received = snapshot

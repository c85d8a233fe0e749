"""The candidate role: asks first whether the node would be elected (pre-vote, section 9.6), then for real votes."""

from collections.abc import Callable
from typing import Any

from .membership import quorum
from .messages import AppendEntries, Heartbeat, Message, PreVote, PreVoteReply, SnapshotChunk, Vote, VoteReply
from .ready import Role
lazy from .replica import Replica


class CandidateRole:
    """The role of a Raft node that asks for votes to become leader in its current term.

    With `pre` it asks for pre-votes for the next term, and changes nothing yet.
    """

    leader: str | None = None

    def __init__(self, replica: Replica, *, pre: bool, forced: bool) -> None:
        self.name = Role.PRE_CANDIDATE if pre else Role.CANDIDATE
        self._replica = replica
        self._pre = pre
        self._forced = forced
        self._votes: dict[str, bool] = {}
        self._elapsed = 0
        self._timeout = replica.config.election_ticks + replica.random.randrange(replica.config.election_ticks)
        self.handlers: dict[type[Message], Callable[[Any], None]] = {
            PreVoteReply if pre else VoteReply: self._on_reply,
            AppendEntries: self._on_leader,
            Heartbeat: self._on_leader,
            SnapshotChunk: self._on_leader,
        }

    def start(self) -> None:
        replica = self._replica
        me, term, log = replica.node_id, replica.term, replica.log
        for peer in sorted(replica.members.voters - {me}):
            if self._pre:
                replica.early.append(PreVote(me, peer, term + 1, log.last_index, log.last_term))
            else:
                replica.outbox.append(Vote(me, peer, term, log.last_index, log.last_term, self._forced))
        self._count(me, True)

    def tick(self) -> None:
        self._elapsed += 1
        if self._elapsed >= self._timeout:
            self._replica.campaign(pre=True)

    def has_active_leader(self) -> bool:
        return False

    def _on_reply(self, message: PreVoteReply | VoteReply) -> None:
        # A granted pre-vote carries the requested term; a grant with an earlier term answers an earlier request.
        if not self._pre or not message.granted or message.term == self._replica.term + 1:
            self._count(message.sender, message.granted)

    def _count(self, voter: str, granted: bool) -> None:
        replica, voters = self._replica, self._replica.members.voters
        if voter in voters:
            self._votes.setdefault(voter, granted)
        needed = quorum(voters)
        if sum(self._votes.values()) >= needed:
            if self._pre:
                replica.campaign(pre=False)
            else:
                replica.lead()
        elif len(self._votes) - sum(self._votes.values()) > len(voters) - needed:
            replica.follow(replica.term, None)

    def _on_leader(self, message: AppendEntries | Heartbeat | SnapshotChunk) -> None:
        """Becomes a follower of the sender, who was elected in this term (or, for a pre-candidate, still leads it)."""
        self._replica.follow(message.term, message.sender)
        self._replica.role.handlers[type(message)](message)

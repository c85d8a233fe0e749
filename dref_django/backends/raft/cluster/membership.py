"""Decides which change of members the leader proposes next, if any: one at a time. Uses no clock and no network.

A voter that is down counts against the majority, so it loses its vote as soon as the cluster can do without it. It
stays a member, as a learner. So a wrong guess costs little: a node that was only restarting gets the log as before, and
votes again once it has caught up.

A node in a one-off command will not come back. So it only stands in for a missing voter, and when it stops, it leaves
the others a majority. A node on a host that the settings do not list counts as such a command, because it may be a task
queue's worker without a lasting disk.

No change risks an acknowledged write. Each adds or takes away one vote, and is committed by a majority of the new
voters, who then have all earlier entries too.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

from dref_django.backends.raft.core.membership import quorum
from dref_django.backends.raft.core.messages import AddLearner, Change, Demote, Promote, Remove
from dref_django.backends.raft.core.ready import RaftStatus, Role

FLOOR: Final = 3
"""The usual minimum of voters: a learner is promoted before the third voter is demoted. Two voters would be stuck for
good if one of them were lost, even when the third was only restarting."""
MAX_AWAY: Final = 10
"""Maximum disconnected learners. Each new leader counts their silence anew, so frequent deploys would pile them up."""


class MembershipRules(NamedTuple):
    voters: int
    """How many members should be voters."""
    away_ticks: int
    """Ticks without a reply after which a member counts as down. A disconnected member also counts as down."""
    lost_ticks: int
    """Ticks without a reply after which a disconnected learner is removed."""

    @property
    def floor(self) -> int:
        return min(FLOOR, self.voters)


class Situation:
    """The leader's current view of the nodes, from which it derives the next membership change.

    `reachable`: the connected nodes that know the version of the store's commands that the cluster uses.
    `preferred`: nodes whose ROLE is "voter". `leaving`: nodes that are about to stop.
    `one_off`: nodes that run in a one-off command, or on an unlisted host. The last three may include the leader.
    """

    def __init__(
        self,
        status: RaftStatus,
        rules: MembershipRules,
        reachable: Collection[str],
        preferred: Collection[str] = (),
        leaving: Collection[str] = (),
        one_off: Collection[str] = (),
    ) -> None:
        self._status, self._rules = status, rules
        self._reachable, self._preferred, self._leaving = set(reachable), set(preferred), set(leaving)
        self._one_off = set(one_off)
        self._voters, self._learners = status.members.voters, status.members.learners
        answering = {node for node, peer in status.peers.items() if peer.silent_ticks < rules.away_ticks}
        self._present = (answering & self._reachable) | {status.node_id}
        self._staying = self._present - self._leaving
        self._ready = {node for node, peer in status.peers.items() if peer.caught_up} & self._learners & self._staying

    def next_change(self) -> Change | None:
        """Returns the next membership change to propose, or None.

        While there are more voters than the minimum, which is normally three, demotions come before promotions: with a
        dead voter, one more voter only raises the majority that is needed.
        """
        status = self._status
        if status.role is not Role.LEADER or status.pending_change or status.transferring_to is not None:
            return None
        return self._demotion() or self._admission() or self._promotion() or self._hand_over() or self._removal()

    def should_wait(self, node: str) -> bool:
        """Whether `node` should delay stopping: a membership change is pending, or it can give up its vote first."""
        has_successor = bool(self._eligible(self._reachable - self._voters - self._leaving))
        can_be_spared = len(self._voters) > self._rules.floor or has_successor or bool(self._hand_over())
        return self._status.pending_change or (node in self._voters and can_be_spared)

    def settled(self) -> frozenset[str]:
        """Returns the members whose role is final: the voters, and the caught-up learners that will not be promoted.

        The set is empty while the voters are about to change, or while it is unclear whether a voter is down: a deploy
        must not stop one then. A voter that is known to be down stays in the set if it cannot be demoted or replaced.
        """
        peers = [peer for node, peer in self._status.peers.items() if node in self._voters & self._present]
        may_be_away = any(not peer.match or peer.silent_ticks > self._rules.away_ticks // 4 for peer in peers)
        if self._status.pending_change or may_be_away or self._demotion() or self._promotion():
            return frozenset()
        is_full = len((self._voters & self._staying) - self._one_off) >= self._rules.voters
        awaiting_a_vote = set() if is_full else self._eligible(self._ready)
        return self._voters | (self._ready - awaiting_a_vote)

    def _demotion(self) -> Change | None:
        spare, living = self._displaced(), self._voters & self._staying
        if len(living) > self._rules.floor:
            spare = [*self._leader_last(living & self._one_off), *spare]
        if len(self._voters) > self._rules.floor:
            spare = [*sorted(self._voters - self._present), *self._leader_last(self._voters & self._leaving), *spare]
        return self._demote_one_of(spare)

    def _hand_over(self) -> Change | None:
        """Returns a change that demotes a voter, so that the quorum survives the exit of a short-lived command.

        Returns None if that is needless or impossible, or if no long-running voter stays. It prefers to demote a voter
        that is down. This may leave fewer voters than the usual minimum.
        """
        living, ending = self._voters & self._staying, self._voters & self._leaving & self._one_off
        if ending and living - self._one_off and len(living) < quorum(self._voters):
            return self._demote_one_of([*sorted(self._voters - self._present), *self._leader_last(ending)])
        return None

    def _demote_one_of(self, nodes: list[str]) -> Change | None:
        return next((Demote(node) for node in nodes if self._has_majority(self._voters - {node})), None)

    def _displaced(self) -> list[str]:
        """Returns the voters that may be demoted in favor of a voter with ROLE = "voter", if there are too many."""
        living = self._voters & self._staying
        if len(living) > self._rules.voters and living & self._preferred:
            return self._leader_last(living - self._preferred)
        return []

    def _admission(self) -> Change | None:
        newcomers = self._reachable - self._voters - self._learners - self._leaving
        return AddLearner(min(newcomers)) if newcomers else None

    def _promotion(self) -> Change | None:
        eligible = self._eligible(self._ready)
        if not eligible:
            return None
        node = min(eligible & self._preferred or eligible)
        living = self._voters & self._staying
        free = self._rules.voters - len(living - self._one_off)
        displaces = free == 0 and node in self._preferred and bool(living - self._preferred)
        return Promote(node) if (free > 0 or displaces) and self._has_majority(self._voters | {node}) else None

    def _eligible(self, candidates: set[str]) -> set[str]:
        """Returns the `candidates` that may become voters. A sole voter normally stays alone until there can be three,
        because two voters tolerate no failure. A one-off command qualifies only if a voter is missing and no other
        candidate exists."""
        living, lasting = self._voters & self._staying, candidates - self._one_off
        if len(self._voters) == 1:
            is_ending = self._voters <= self._leaving & self._one_off
            return lasting if is_ending or len(living | lasting) >= self._rules.floor else set()
        is_voter_missing = len(living) < min(len(self._voters), self._rules.floor)
        return lasting or (candidates if is_voter_missing else set())

    def _removal(self) -> Change | None:
        silence = {node: self._status.peers[node].silent_ticks for node in sorted(self._learners - self._reachable)}
        if len(silence) > MAX_AWAY or any(ticks >= self._rules.lost_ticks for ticks in silence.values()):
            return Remove(max(silence, key=silence.__getitem__))
        return None

    def _has_majority(self, voters: frozenset[str]) -> bool:
        return len(voters & self._present) >= quorum(voters)

    def _leader_last(self, nodes: Collection[str]) -> list[str]:
        return sorted(nodes, key=lambda node: (node == self._status.node_id, node))

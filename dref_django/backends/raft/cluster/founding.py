"""Decides how a node with an empty disk begins: it founds the cluster with others, or joins one.

A cluster is founded once, by `expect` nodes that reach each other and no node with state. Each node promises to found
the cluster with exactly this set of nodes. It stores the promise on disk, never makes another, and founds only after it
has received the same promise from all of them. So no node founds two clusters, and all founders begin with the same
first entry. A node that reaches a node with state joins instead. If there are more founders than voters, the lowest ids
vote and the others begin as learners; so all founders need the same VOTERS setting.

Nobody founds while an address has not answered: the cluster may be there, stopped or out of reach. `survey.py` has the
exceptions, such as spare hosts.
"""

from collections.abc import Mapping
from enum import Enum
from typing import NamedTuple

import msgpack

from dref_django.backends.raft.core.messages import Members, node_ids

NOBODY: frozenset[str] = frozenset()
MAX_NAMED = 5
"""Maximum addresses that are listed in a reason for waiting."""


class News(NamedTuple):
    """The announcement that a node sends to the others while a cluster forms."""

    has_state: bool
    sees: frozenset[str] = NOBODY
    """The nodes without state that the sender can reach, including itself."""
    promised: frozenset[str] = NOBODY
    voters: int = 0
    """The sender's VOTERS setting."""

    def encode(self) -> bytes:
        packed: bytes = msgpack.packb((self.has_state, sorted(self.sees), sorted(self.promised), self.voters))
        return packed

    @classmethod
    def decode(cls, data: bytes) -> News:
        """Parses another node's announcement. Raises ValueError if it is invalid."""
        try:
            has_state, sees, promised, voters = msgpack.unpackb(data)
            return cls(bool(has_state), node_ids(sees), node_ids(promised), int(voters))
        except (TypeError, msgpack.UnpackException) as error:
            raise ValueError(f"invalid node announcement: {error}") from error


class FoundingStep(Enum):
    WAIT = "wait"
    PROMISE = "promise"
    """Promise to found the cluster with `FoundingDecision.nodes`. Save the promise before announcing it."""
    FOUND = "found"
    """Found the cluster with `FoundingDecision.nodes` as its first members."""
    JOIN = "join"
    """Start empty: the leader of the existing cluster adds this node."""


class FoundingDecision(NamedTuple):
    step: FoundingStep
    nodes: frozenset[str] = NOBODY
    why: str = ""
    """The reason for waiting, for logs and errors."""


def first_members(founders: frozenset[str], voters: int) -> Members:
    ordered = sorted(founders)
    return Members(frozenset(ordered[:voters]), frozenset(ordered[voters:]))


def decide(
    me: str,
    expect: int,
    voters: int,
    promised: frozenset[str],
    others: Mapping[str, News],
    unanswered: Mapping[str, str] | None = None,
) -> FoundingDecision:
    """Returns a new Raft node's next step: wait, promise to found a cluster with certain nodes, found it, or join one.

    `others` has the latest state that each reachable node has announced. `promised` has the nodes of this node's
    earlier promise, if any. `unanswered` has the addresses that have announced nothing, each with the reason.
    """
    if any(news.has_state for news in others.values()):
        return FoundingDecision(FoundingStep.JOIN)
    decision = _among_empty_nodes(me, expect, voters, promised, others)
    if not unanswered:
        return decision
    places = ", ".join(f"{address} ({reason})" for address, reason in sorted(unanswered.items())[:MAX_NAMED])
    if decision.step is FoundingStep.WAIT:
        return decision._replace(why=f"{decision.why}, and for an answer from {places}")
    why = (
        f"for an answer from {places}, which may have the cluster's values. Start the node there, or let this host "
        "reach it. If there is none, take the address out of NODES or SERVICES"
    )
    return FoundingDecision(FoundingStep.WAIT, decision.nodes, why)


def _among_empty_nodes(
    me: str, expect: int, voters: int, promised: frozenset[str], others: Mapping[str, News]
) -> FoundingDecision:
    if promised:
        return _with_promise(me, voters, promised, others)
    for news in others.values():
        if me in news.promised and news.promised <= {me, *others}:
            return FoundingDecision(
                FoundingStep.PROMISE, news.promised
            )  # adopt the peer's set: this node's own choice may differ
    nodes = frozenset((me, *others))
    if len(nodes) < expect:
        return FoundingDecision(
            FoundingStep.WAIT, nodes, f"for {expect - len(nodes)} more of the {expect} nodes needed to form the cluster"
        )
    if len(nodes) > expect:
        nodes = frozenset(sorted(nodes)[:expect])
        if me not in nodes:
            return FoundingDecision(FoundingStep.WAIT, nodes, "for the cluster to be formed by other nodes")
    if all(others[node].sees >= nodes for node in nodes - {me}):
        return FoundingDecision(FoundingStep.PROMISE, nodes)
    return FoundingDecision(FoundingStep.WAIT, nodes, "for the nodes of the new cluster to see each other")


def _with_promise(me: str, voters: int, promised: frozenset[str], others: Mapping[str, News]) -> FoundingDecision:
    members = first_members(promised, voters)
    for node in sorted(promised - {me}):
        if node in others and first_members(promised, others[node].voters) != members:
            why = f"because VOTERS is {others[node].voters} at {node} and {voters} here: use one value on all nodes"
            return FoundingDecision(FoundingStep.WAIT, promised, why)
    missing = sorted(node for node in promised - {me} if node not in others or others[node].promised != promised)
    if not missing:
        return FoundingDecision(FoundingStep.FOUND, promised)
    torn = [node for node in missing if node in others and others[node].promised]
    if torn:
        why = (
            f"because {', '.join(torn)} is forming a cluster with other nodes: "
            "stop either that node or this one, delete its DATA_DIR and start it again"
        )
        return FoundingDecision(FoundingStep.WAIT, promised, why)
    return FoundingDecision(FoundingStep.WAIT, promised, f"for {', '.join(missing)} to agree to form the cluster")

"""Decides which change of members the leader proposes next, if any: one at a time."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from dref_django.backends.raft.core.messages import AddLearner, Change, Promote, Remove
from dref_django.backends.raft.core.ready import Role, Status

FLOOR: Final = 3
"""Removing dead voters never reduces the number of voters below this."""


def next_change(
    status: Status, reachable: Collection[str], *, voters: int, silent_ticks: int, preferred: Collection[str] = ()
) -> Change | None:
    """`reachable`: connected nodes; `preferred`: nodes whose ROLE is "voter", which may include this node.

    - A dead voter (no reply for `silent_ticks`) is removed if at least `FLOOR` remain. A dead learner always is.
    - A reachable node that is not a member becomes a learner.
    - A learner that has caught up is promoted while fewer than `voters` voters are alive. So it can replace a dead
      voter that `FLOOR` protects from removal (a node that lost its disk, and comes back under a new id).
    - A preferred learner has priority, and replaces a voter that is not preferred. It is promoted first, so the
      majority never shrinks; the other is then removed, and rejoins as a learner. The leader is replaced last.
    """
    if status.role is not Role.LEADER or status.pending_change or status.transferring_to is not None:
        return None
    members = status.members
    dead = {node for node, peer in status.peers.items() if node not in reachable and peer.silent_ticks >= silent_ticks}
    for node in sorted(dead):
        if node in members.learners or (node in members.voters and len(members.voters) > FLOOR):
            return Remove(node)
    for node in sorted(reachable):
        if node not in members:
            return AddLearner(node)
    return _next_voter(status, reachable, preferred, voters, len(members.voters - dead))


def _next_voter(
    status: Status, reachable: Collection[str], preferred: Collection[str], voters: int, living: int
) -> Change | None:
    members, me = status.members, status.node_id
    ready = [node for node in sorted(members.learners) if node in reachable and status.peers[node].caught_up]
    ready.sort(key=lambda node: node not in preferred)
    others = sorted(node for node in members.voters if node != me and node in reachable and node not in preferred)
    replaceable = [*others, *(() if me in preferred else (me,))]
    if ready and (living < voters or (living == voters and ready[0] in preferred and replaceable)):
        return Promote(ready[0])
    if living > voters and replaceable and members.voters & set(preferred):
        return Remove(replaceable[0])
    return None

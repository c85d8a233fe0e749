"""Membership: quorums, single-server changes, and the current members according to the log.

A membership change takes effect when its entry is appended, committed or not (section 4.1 of the dissertation).
Truncating the entry reverts the change.
"""

from collections.abc import Iterable

from .errors import RaftError
from .log import RaftLog
from .messages import AddLearner, Change, Demote, EntryKind, LogEntry, Members, Promote, Remove, Snapshot


def quorum(voters: frozenset[str]) -> int:
    """Returns how many of these voters make a majority."""
    return len(voters) // 2 + 1


def reached_by_quorum(values: Iterable[int], voters: frozenset[str]) -> int:
    """Returns the largest number that a majority of the voters has reached. `values` has one number per voter."""
    return sorted(values, reverse=True)[quorum(voters) - 1]


def changed(members: Members, change: Change) -> Members:
    """Returns the members after a change. At most one voter differs, so that any two quorums, old and new, overlap."""
    voters, learners, node = members.voters, members.learners, change.node
    match change:
        case AddLearner():
            if not node:
                raise RaftError("a node id must not be empty")
            if node in members:
                raise RaftError(f"{node} is a member already")
            return Members(voters, learners | {node})
        case Promote():
            if node not in learners:
                raise RaftError(f"{node} is not a learner")
            return Members(voters | {node}, learners - {node})
        case Demote():
            if node not in voters:
                raise RaftError(f"{node} is not a voter")
            if voters == {node}:
                raise RaftError(f"{node} is the last voter")
            return Members(voters - {node}, learners | {node})
        case Remove():
            if node not in members:
                raise RaftError(f"{node} is not a member")
            if voters == {node}:
                raise RaftError(f"{node} is the last voter")
            return Members(voters - {node}, learners - {node})


class MembershipHistory:
    """The cluster's current members. Keeps earlier member lists too, because truncating the log can restore one."""

    def __init__(self, snapshot: Snapshot | None, log: RaftLog) -> None:
        self._entries: list[tuple[int, Members]] = [(0, Members())]
        if snapshot:
            self.restore(snapshot)
        self.append(log.between(max(log.base, log.applied), log.last_index))

    @property
    def current(self) -> Members:
        return self._entries[-1][1]

    @property
    def index(self) -> int:
        """The index of the Raft log entry or snapshot that set the current members, or 0 if there are no members."""
        return self._entries[-1][0]

    def as_of(self, index: int) -> Members:
        return next(members for at, members in reversed(self._entries) if at <= index)

    def append(self, entries: Iterable[LogEntry]) -> None:
        for entry in entries:
            if entry.kind == EntryKind.MEMBERS:
                self._entries.append((entry.index, Members.decode(entry.data)))

    def truncate(self, index: int) -> None:
        while self._entries[-1][0] >= index:
            self._entries.pop()

    def compact(self, index: int) -> None:
        """Forgets the earlier member lists that were replaced at or before this index of the Raft log."""
        while len(self._entries) > 1 and self._entries[1][0] <= index:
            del self._entries[0]

    def restore(self, snapshot: Snapshot) -> None:
        self._entries = [(snapshot.index, snapshot.members)]

"""Serves a leader's reads without the log.

The core confirms that this node still leads (ReadIndex); then the state machine is queried at the leader's time. A
cluster's only voter needs no confirmation, because no other node can be elected.
"""

from collections.abc import Callable
from dataclasses import dataclass

from dref_django.backends.raft.core.node import Raft
from dref_django.backends.raft.encoding import MAX_BATCH, encode_replies
from dref_django.backends.raft.requests import Answer, Answered
from dref_django.core.commands import Command

from .downtime import Downtime
from .state_machine import StateMachine

Witness = tuple[str, int]
"""The node that relayed a read, and its term at that time."""


@dataclass(slots=True, eq=False)
class PendingRead:
    space: str
    now: int | None
    commands: list[Command]
    answered: Answered
    witness: Witness


class Reads:
    """The leader's pending reads. Each is answered once, even if Raft confirms a read that has already failed."""

    def __init__(self, move_time: Callable[[Answered], None], downtime: Downtime | None) -> None:
        """Takes `move_time`, a function that proposes a Raft log entry which only advances the cluster's time."""
        self.queued: list[PendingRead] = []
        """The reads that have not been given to the core yet."""
        self._move_time = move_time
        self._downtime = downtime
        self._open: dict[PendingRead, None] = {}  # an ordered set

    def submit(self, raft: Raft) -> None:
        queued, self.queued = self.queued, []
        for query in queued:
            self._open[query] = None
            raft.read(query, query.witness)

    def serve_at_once(self, query: PendingRead, machine: StateMachine, now: Callable[[], int]) -> None:
        """Answers a read that needs no confirmation of leadership."""
        self._open[query] = None
        self.serve(query, machine, now)

    def serve(self, query: PendingRead, machine: StateMachine, now: Callable[[], int]) -> None:
        """Answers a read once leadership is confirmed. If its data has just expired, first commits a Raft log entry
        that advances the time. `now` is the leader's clock."""
        if query not in self._open:
            return
        at = now() if query.now is None else query.now
        if query.now is None and machine.expires_between(query.space, query.commands, at):
            self._move_time(
                lambda answer, _: self.serve(query, machine, now) if answer is Answer.DONE else self.fail(query)
            )
            return
        try:
            replies = machine.query(query.space, query.commands, at)
        except ValueError as error:
            self._answer(query, Answer.REFUSED, str(error).encode())
            return
        if self._downtime is not None:
            replies = [self._downtime.mark_inherited(query.space, reply, at) for reply in replies]
        size = sum(len(reply.data) for reply in replies if isinstance(reply.data, bytes))
        result = encode_replies(replies) if size <= MAX_BATCH else b""
        if result and len(result) <= MAX_BATCH:
            self._answer(query, Answer.DONE, result)
        else:
            self._answer(query, Answer.TOO_LARGE)

    def fail(self, query: PendingRead) -> None:
        self._answer(query, Answer.LATER)

    def fail_all(self) -> None:
        queries, self.queued, self._open = [*self._open, *self.queued], [], {}
        for query in queries:
            query.answered(Answer.LATER, b"")

    def _answer(self, query: PendingRead, answer: Answer, body: bytes = b"") -> None:
        if query in self._open:
            del self._open[query]
            query.answered(answer, body)

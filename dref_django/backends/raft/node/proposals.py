"""Groups waiting requests into shared log entries.

An entry has the same overhead on the wire, on disk and in each node's memory whether it holds one request or many.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from dref_django.backends.raft.requests import Answered, BatchRequest
from dref_django.core.commands import Command

from .state_machine import batch_entry

JOINT_REQUESTS: Final = 100
JOINT_BYTES: Final = 16 << 10
"""Maximum number and bytes of the requests that share an entry. A larger request gets its own entry."""


class Proposal(NamedTuple):
    answered: Answered
    request: BatchRequest | None = None
    commands: Sequence[Command] = ()
    """The request's decoded commands."""
    entry: bytes = b""
    """An encoded log entry, set instead of `request`. It is never grouped."""

    @property
    def size(self) -> int:
        return len(self.entry if self.request is None else self.request.commands)


def grouped(proposals: Iterable[Proposal]) -> Iterator[list[Proposal]]:
    """Splits the proposals, in order, into groups that each share one Raft log entry."""
    group: list[Proposal] = []
    size = 0
    for proposal in proposals:
        size += proposal.size
        if group and (
            proposal.request is None or group[0].request is None or len(group) == JOINT_REQUESTS or size > JOINT_BYTES
        ):
            yield group
            group, size = [], proposal.size
        group.append(proposal)
    if group:
        yield group


def entry_of(group: Sequence[Proposal], now: int) -> bytes:
    """Encodes a group of proposals as one Raft log entry. Batches of commands get the timestamp `now`."""
    requests = [proposal.request for proposal in group if proposal.request is not None]
    return batch_entry(now, requests) if requests else group[0].entry

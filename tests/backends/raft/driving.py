"""Drives one node of the core by hand."""

from collections.abc import Iterable, Sequence
from random import Random

from dref_django.backends.raft.core.messages import (
    AppendEntries,
    AppendEntriesReply,
    EntryKind,
    LogEntry,
    Members,
    Message,
    PreVoteReply,
    VoteReply,
)
from dref_django.backends.raft.core.node import Raft, bootstrap
from dref_django.backends.raft.core.ready import Config, Ready, Role

ALONE, THREE = Members(frozenset("a")), Members(frozenset("abc"))


def node(members: Members = THREE, **settings: int) -> Raft:
    hard_state, entries = bootstrap(members)
    return Raft(Config("a", **settings), hard_state=hard_state, snapshot=None, entries=entries, random=Random(1))


def work(raft: Raft) -> list[Ready]:
    """All of it, done at once."""
    done = []
    while raft.has_ready():
        done.append(raft.ready())
        raft.advance(done[-1])
    return done


def sent(readies: Iterable[Ready]) -> list[Message]:
    return [message for ready in readies for message in (*ready.early_messages, *ready.messages)]


def leader(members: Members = THREE, **settings: int) -> Raft:
    """Node a, elected by b in term 2, its first entry at index 2."""
    raft = node(members, **settings)
    while raft.status().role is Role.FOLLOWER:
        raft.tick()
    if members != ALONE:
        voters = sorted(members.voters - {"a"})[: len(members.voters) // 2]
        for pre in (True, False):
            work(raft)
            for voter in voters:
                raft.step(granted(raft, voter, pre=pre))
    work(raft)
    assert raft.status().role is Role.LEADER
    return raft


def granted(raft: Raft, voter: str = "b", *, pre: bool = False) -> Message:
    term = raft.status().term
    return PreVoteReply(voter, "a", term + 1, True) if pre else VoteReply(voter, "a", term, True)


def has(raft: Raft, index: int, sender: str = "b") -> None:
    raft.step(AppendEntriesReply(sender, "a", raft.status().term, True, index, 0, 0))


def commands(*texts: str, after: int = 1, term: int = 1) -> tuple[LogEntry, ...]:
    return tuple(LogEntry(index, term, EntryKind.COMMAND, text.encode()) for index, text in enumerate(texts, after + 1))


def append(raft: Raft, entries: Sequence[LogEntry], *, term: int, prev: tuple[int, int], commit: int = 0) -> None:
    raft.step(AppendEntries("b", "a", term, prev[0], prev[1], commit, tuple(entries)))

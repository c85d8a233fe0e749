"""Drives the consensus core: saves, sends, applies and answers what it decides, in that order.

In each turn the driver takes a `Ready` from the core, sends the early messages, and saves on the disk thread if needed.
Then it applies entries, answers clients, and sends the other messages. The loop keeps running during the write: new
proposals go to the followers at once and to the disk in the next turn, which gives group commit. A turn without a write
completes within one iteration of the loop. It answers clients before it sends the commit index to the followers,
because only the clients are waiting.

A leader serves reads without the log: the core confirms that it still leads (ReadIndex), and the state machine is
queried at the leader's time. The leader's clock starts at the wall-clock time of the election, or at the state
machine's time if that is later, and then follows the monotonic clock.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple, NoReturn, TypeAlias

from dref_django.backends.raft.core.errors import NotLeader, RaftError
from dref_django.backends.raft.core.messages import Change, Entry, EntryKind, HardState, Message, Snapshot
from dref_django.backends.raft.core.node import Raft
from dref_django.backends.raft.core.ready import Ready, Role
from dref_django.backends.raft.disk.disk_thread import Disk
from dref_django.backends.raft.disk.storage import Storage
from dref_django.backends.raft.encoding import MAX_BATCH, encode_replies
from dref_django.backends.raft.feeds import Notifier
from dref_django.backends.raft.requests import Answer, Answered, Request, ignore
from dref_django.core.commands import Command

from .proposals import Proposal, entry_of, grouped
from .state_machine import Kind, Outcome, StateMachine, plain_entry

logger = logging.getLogger("dref_django")

MAX_QUEUED: Final = 10_000
"""Maximum proposals, and maximum reads, that wait for the core; further ones are answered with LATER."""
MAX_QUEUED_BYTES: Final = 64 << 20
SNAPSHOT_REQUESTS: Final = 20_000
SNAPSHOT_BYTES: Final = 64 << 20
"""A snapshot is due after this many requests, or this many bytes of entries (at least the last snapshot's size)."""
KEPT_SHARE: Final = 4
"""A snapshot leaves 1/KEPT_SHARE of the new entries in the log, so that a briefly absent follower needs no snapshot."""
SNAPSHOT_REST: Final = 0.001
"""Seconds to sleep after encoding each piece of a snapshot, so that the serving threads get the GIL."""


Witness: TypeAlias = tuple[str, int]
"""The node that relayed a read, and its term at that time."""


class Query(NamedTuple):
    space: str
    now: int | None
    commands: list[Command]
    answered: Answered
    witness: Witness


class LeaderClock:
    def __init__(self) -> None:
        self._offset = time.time_ns() // 1000 - time.monotonic_ns() // 1000

    def now(self) -> int:
        return self._offset + time.monotonic_ns() // 1000

    def not_before(self, now: int) -> None:
        self._offset += max(0, now - self.now())


class Driver:
    """Runs on one event loop."""

    def __init__(self, raft: Raft, storage: Storage, disk: Disk, machine: StateMachine) -> None:
        """`machine` must hold the state of the storage's snapshot."""
        self.raft = raft
        self.notifier = Notifier()
        self.machine = machine
        self.applied = raft.status().snapshot_index
        self._since_snapshot = self._bytes_since = 0  # requests (any other entry counts as one), and their bytes
        self._snapshot_bytes = 0  # size of the last snapshot
        self.role, self.term, self.leader = Role.FOLLOWER, 0, ""
        self.on_change: Callable[[], None] = lambda: None
        """Called when the role, term, leader or cluster id has changed."""
        self.peer_versions: Callable[[], Mapping[str, int]] = dict
        """Returns, for each connected node, the latest version of the rules that it knows."""
        self._storage = storage
        self.send: Callable[[Iterable[Message]], None] = lambda messages: None
        """Hands messages to the transport; does not block."""
        self._disk = disk
        self._packing = Disk("dref-raft-snapshot")
        self._snapshotting: asyncio.Task[None] | None = None
        self._unsaved: HardState | None = None  # a new commit index, saved with the next write
        self._clock = LeaderClock()
        self._leads = False  # True once this leader's LEAD entry is applied
        self._loop = asyncio.get_running_loop()
        self._failure: asyncio.Future[NoReturn] = self._loop.create_future()
        self._is_scheduled = False
        self._is_saving = False
        self._proposals: list[Proposal] = []
        self._proposed_bytes = 0
        self._queued = 0  # number of proposals in `_proposals` and `_waiting`
        self._queries: list[Query] = []
        self._waiting: dict[int, tuple[int, list[Proposal]]] = {}  # by index: the entry's term and its proposals

    # --- called by the node -------------------------------------------------------------------------------------

    def batch(self, request: Request, answered: Answered) -> None:
        if (commands := self._checked(request.commands, answered)) is not None:
            self._propose(Proposal(answered, request, commands))

    def plain(self, kind: Kind, answered: Answered, argument: int = 0) -> None:
        self._propose(Proposal(answered, entry=plain_entry(kind, self._clock.now(), argument)))

    def _checked(self, encoded: bytes, answered: Answered) -> list[Command] | None:
        """Returns the decoded commands if all members can apply them. Otherwise answers the client and returns None."""
        try:
            if len(encoded) > MAX_BATCH:
                raise ValueError(f"{len(encoded)} bytes of commands, at most {MAX_BATCH} are taken")
            commands, needed = self.machine.checked(encoded)
        except ValueError as error:
            answered(Answer.REFUSED, str(error).encode())
            return None
        if needed <= self.machine.version:
            return commands
        if outdated := self.outdated(needed):
            answered(
                Answer.REFUSED,
                "Nothing was changed: not all nodes of the cluster know this command yet. Upgrade dref_django on "
                f"{', '.join(outdated)} (`manage.py dref cluster` shows where they are).".encode(),
            )
        else:
            answered(Answer.LATER, b"")  # the version is about to be raised
        return None

    def outdated(self, version: int) -> list[str]:
        """The members that do not know this version of the rules, or are disconnected and so of unknown version."""
        status = self.raft.status()
        known = {**self.peer_versions(), status.node_id: self.machine.known_version}
        return sorted(node for node in status.members.voters | status.members.learners if known.get(node, 0) < version)

    def raise_version(self) -> None:
        """Proposes the latest version of the rules that all members know, if it is newer than the cluster's."""
        version = self.machine.known_version
        while version > self.machine.version and self.outdated(version):
            version -= 1
        if self._leads and version > self.machine.version:
            self.plain(Kind.VERSION, ignore, version)

    def _propose(self, proposal: Proposal) -> None:
        if self._queued >= MAX_QUEUED or self._proposed_bytes > MAX_QUEUED_BYTES:
            proposal.answered(Answer.LATER, b"")
            return
        self._proposals.append(proposal)
        self._queued += 1
        self._proposed_bytes += proposal.size
        self._schedule()

    def query(
        self, space: str, now: int | None, commands: bytes, answered: Answered, witness: Witness = ("", 0)
    ) -> None:
        if (decoded := self._checked(commands, answered)) is None:
            return
        if len(self._queries) >= MAX_QUEUED:
            answered(Answer.LATER, b"")
            return
        self._queries.append(Query(space, now, decoded, answered, witness))
        self._schedule()

    def change(self, change: Change, answered: Answered) -> None:
        """Proposes a membership change, and answers when it is committed."""
        try:
            term, index = self.raft.propose_members(change)
        except NotLeader:
            answered(Answer.LATER, b"")
        except RaftError as error:
            answered(Answer.REFUSED, str(error).encode())
        else:
            self._waiting[index] = term, [Proposal(answered)]
            self._queued += 1
            self._schedule()

    def transfer(self, to: str | None) -> None:
        """Hands leadership over. Raises `RaftError`."""
        self.raft.transfer(to)
        self._schedule()

    def step(self, message: Message) -> None:
        self.raft.step(message)
        self._schedule()

    def tick(self) -> None:
        self.raft.tick()
        self._schedule()

    def collect(self) -> None:
        """Proposes a TIME entry when there is garbage to collect."""
        if self._leads and self.machine.is_due(self._clock.now()):
            self.plain(Kind.TIME, ignore)

    # --- turns --------------------------------------------------------------------------------------------------

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        self._is_scheduled = False
        if self._failure.done():
            return
        try:
            self._submit()
            if not self._is_saving:
                self._take_turns()
            self.send(self.raft.early_messages())
        except BaseException as error:
            self._fail(error)

    def _fail(self, error: BaseException) -> None:
        if not self._failure.done():
            self._failure.set_exception(error)

    def _submit(self) -> None:
        if self._proposals and self._is_up_to_date():
            proposals, self._proposals, self._proposed_bytes = self._proposals, [], 0
            groups, now = list(grouped(proposals)), self._clock.now()
            try:
                term, index = self.raft.propose([entry_of(group, now) for group in groups])
            except NotLeader:
                self._queued -= len(proposals)
                for proposal in proposals:
                    proposal.answered(Answer.LATER, b"")
            else:
                for place, group in enumerate(groups):
                    self._waiting[index + place] = term, group
        if self._queries and self._leads:
            queries, self._queries = self._queries, []
            for query in queries:
                self.raft.read(query, query.witness)

    def _is_up_to_date(self) -> bool:
        """False from a won election until the next turn reports it: the LEAD entry must be proposed first."""
        status = self.raft.status()
        return status.role is not Role.LEADER or (self.role is Role.LEADER and status.term == self.term)

    async def run(self) -> NoReturn:
        """Runs until an error, such as a failed write, and raises it. The node must then stop."""
        self._schedule()
        await self._failure

    def _take_turns(self) -> None:
        """Runs turns until no work is left or a turn must wait for the disk."""
        while self.raft.has_ready():
            ready = self.raft.ready()
            self._note_role(ready)
            hard_state = ready.hard_state or self._unsaved
            if ready.must_sync:
                self.send(ready.early_messages)
                self._unsaved, self._is_saving = None, True
                self._disk.run(self._save, hard_state, ready).add_done_callback(partial(self._saved, ready))
                return
            self._unsaved = hard_state
            self._finish(ready)
            self.send(ready.messages + ready.early_messages)

    def _save(self, hard_state: HardState | None, ready: Ready) -> StateMachine | None:
        """Runs on the disk thread. Also restores the state machine from a received snapshot, because that is slow."""
        self._storage.save(hard_state, ready.truncate_from, ready.entries, ready.snapshot)
        if ready.snapshot is None:
            return None
        return StateMachine.restore(ready.snapshot.data, self.machine.known_version)

    def _saved(self, ready: Ready, saving: asyncio.Future[StateMachine | None]) -> None:
        self._is_saving = False
        try:
            restored = saving.result()
            if self._failure.done():
                return
            self.send(ready.messages)  # another node waits for them
            if restored is not None and ready.snapshot is not None:
                self._install(ready.snapshot, restored)
            self._finish(ready)
        except BaseException as failure:
            self._fail(failure)
        self._pump()

    def _finish(self, ready: Ready) -> None:
        """Completes a turn after its state is saved. The caller sends the messages."""
        for entry in ready.committed:
            self._apply(entry)
        for query in ready.reads:
            self._answer(query)
        for query in ready.failed_reads:
            query.answered(Answer.LATER, b"")
        self.raft.advance(ready)
        is_due = self._since_snapshot >= SNAPSHOT_REQUESTS or self._bytes_since >= max(
            SNAPSHOT_BYTES, self._snapshot_bytes
        )
        if is_due and self._snapshotting is None:
            self._snapshotting = self._loop.create_task(self._compact())
            self._snapshotting.add_done_callback(self._compacted)

    def _note_role(self, ready: Ready) -> None:
        now = (ready.role, ready.term, ready.leader or "")
        if now == (self.role, self.term, self.leader):
            return
        led, term = self.role is Role.LEADER, self.term
        self.role, self.term, self.leader = now
        if led and (self.role is not Role.LEADER or self.term != term):
            self._stop_leading()
        if self.role is Role.LEADER and (not led or self.term != term):
            self._clock = LeaderClock()
            self._clock.not_before(self.machine.now)
            lead = plain_entry(Kind.LEAD, self._clock.now(), secrets.token_hex(8))
            self._proposals.insert(0, Proposal(self._on_lead_entry, entry=lead))
            self._queued += 1
            self._schedule()
        self.on_change()

    def _on_lead_entry(self, answer: Answer, body: bytes) -> None:
        if answer is Answer.DONE and self.role is Role.LEADER:
            self._leads = True
            self._clock.not_before(self.machine.now)
            self.raise_version()
            self._schedule()

    def _stop_leading(self) -> None:
        self._leads = False
        waiting, self._waiting = self._waiting, {}
        for _, proposals in waiting.values():
            self._queued -= len(proposals)
            for proposal in proposals:
                proposal.answered(Answer.LOST, b"")
        queries, self._queries = self._queries, []
        for query in queries:
            query.answered(Answer.LATER, b"")

    def _apply(self, entry: Entry) -> None:
        term, proposals = self._waiting.pop(entry.index, (0, []))
        self._queued -= len(proposals)
        is_ours = term == entry.term
        outcomes = [Outcome(Answer.DONE)]
        if entry.kind is EntryKind.COMMAND:
            named = self.machine.cluster_id
            checked = [proposal.commands for proposal in proposals] if is_ours else ()
            outcomes = self.machine.apply(entry.index, entry.data, checked)
            for outcome in outcomes:
                for space, events in outcome.events:
                    self.notifier.publish(space, events)
            if named != self.machine.cluster_id:
                self.on_change()
        self.applied = entry.index
        self._since_snapshot += len(outcomes)
        self._bytes_since += len(entry.data)
        if is_ours:
            for proposal, outcome in zip(proposals, outcomes, strict=True):
                fits = len(outcome.result) <= MAX_BATCH
                proposal.answered(*((outcome.answer, outcome.result) if fits else (Answer.TOO_LARGE, b"")))
        else:
            for proposal in proposals:
                proposal.answered(Answer.LATER, b"")  # another entry took its index, so it will never be applied

    def _install(self, snapshot: Snapshot, restored: StateMachine) -> None:
        self.machine = restored
        self.applied = snapshot.index
        self._since_snapshot = self._bytes_since = 0
        self._snapshot_bytes = len(snapshot.data)
        self._stop_leading()
        self.notifier.up(self.machine.cluster_id)

    # --- reads --------------------------------------------------------------------------------------------------

    def _answer(self, query: Query) -> None:
        now = query.now
        if now is None:
            if not self._leads:
                query.answered(Answer.LATER, b"")
                return
            now = self._clock.now()
            if self.machine.expires_between(query.space, query.commands, now):
                self.plain(Kind.TIME, lambda answer, body: self._on_time_entry(query, answer))
                return
        try:
            replies = self.machine.query(query.space, query.commands, now)
        except ValueError as error:
            query.answered(Answer.REFUSED, str(error).encode())
            return
        size = sum(len(reply.data) for reply in replies if isinstance(reply.data, bytes))
        result = encode_replies(replies) if size <= MAX_BATCH else b""
        if result and len(result) <= MAX_BATCH:
            query.answered(Answer.DONE, result)
        else:
            query.answered(Answer.TOO_LARGE, b"")

    def _on_time_entry(self, query: Query, answer: Answer) -> None:
        if answer is Answer.DONE:
            self._answer(query)
        else:
            query.answered(Answer.LATER, b"")

    # --- snapshots and shutdown ---------------------------------------------------------------------------------

    async def _compact(self) -> None:
        """Makes a snapshot in small steps, so that this node keeps committing and serving meanwhile."""
        index, requests, size, capture = self.applied, self._since_snapshot, self._bytes_since, self.machine.capture()
        kept = (index - self.raft.status().snapshot_index) // KEPT_SHARE
        data = await self._packing.run(capture.encode, partial(time.sleep, SNAPSHOT_REST))
        snapshot = self.raft.compact(index, data, kept)
        if snapshot is None:
            return  # the leader has sent a newer snapshot meanwhile
        self._snapshot_bytes = len(data)
        self._since_snapshot -= requests
        self._bytes_since -= size
        steps = self._storage.compact(snapshot, kept)
        while await self._disk.run(next, steps, None):
            pass

    def _compacted(self, task: asyncio.Task[None]) -> None:
        self._snapshotting = None
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fail(error)

    def close(self) -> None:
        """Call this after `run` was cancelled."""
        self._stop_leading()
        if self._snapshotting is not None:
            self._snapshotting.cancel()
        self._packing.close()

"""One simulated machine: a real core, driven as the contract of `Ready` says, on a disk that can lose its tail."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, NamedTuple

from dref_django.backends.raft.core.errors import NotLeader
from dref_django.backends.raft.core.messages import EntryKind, Message
from dref_django.backends.raft.core.node import Raft
from dref_django.backends.raft.core.ready import Config, Ready, Role

from .disk import Disk
from .machine import Command, Machine
lazy from .world import World

Answer = Callable[[Any], None]
"""Called once with what the machine answered, or LOST."""


class Lost:
    """The outcome is unknown, or nothing was done; the same number may be sent again."""


LOST = Lost()
FOLLOWER_READS = "reads of followers"


class Waiter(NamedTuple):
    term: int
    answer: Answer


class Read(NamedTuple):
    look: Callable[[], None]
    fail: Callable[[], None]


class Host:
    def __init__(self, world: World, name: str, disk: Disk) -> None:
        self.name = name
        self.disk = disk
        self.raft: Raft | None = None
        """None: not running."""
        self.machine = Machine()
        self.applied = 0
        self.life = 0
        """Counts restarts: what was scheduled for an earlier life does not happen."""
        self.tick_length = 8 * world.random.uniform(1, world.scenario.drift)
        self.disk_slowness = 1.0
        self.leads = False
        """As far as this node has made known."""
        self.leader = ""
        self.paused_until = 0.0
        self.is_retired = False
        """Gone for good, with its disk."""
        self._world = world
        self._inflight: Ready | None = None
        self._check_when_saved: Callable[[], None] | None = None
        self._writes: dict[int, Waiter] = {}
        self._reads: dict[bytes, Read] = {}

    def start(self) -> None:
        contents = self.disk.durable
        self.life += 1
        self.machine = Machine(contents.snapshot.data if contents.snapshot else None)
        self.applied = contents.snapshot.index if contents.snapshot else 0
        self.raft = Raft(
            self._config(),
            hard_state=contents.hard_state,
            snapshot=contents.snapshot,
            entries=contents.entries,
            random=Random(self._world.random.getrandbits(32)),
        )
        self._world.after(self._world.random.uniform(0, self.tick_length), self, self._tick)

    def restart(self) -> None:
        if self.raft is None and not self.is_retired:
            self.start()

    def _config(self) -> Config:
        """Small numbers, so that every limit is met."""
        scenario = self._world.scenario
        return Config(
            self.name,
            election_ticks=5,
            max_inflight=scenario.max_inflight,
            max_batch_bytes=scenario.max_batch_bytes,
            chunk_bytes=40,
        )

    def crash(self) -> bool:
        """Returns whether a write was torn apart."""
        writes, reads = list(self._writes.values()), list(self._reads.values())
        self.raft = self._inflight = None
        self.leads, self.leader = False, ""
        self.paused_until = 0.0
        self._writes, self._reads = {}, {}
        for write in writes:
            write.answer(LOST)
        for read in reads:
            read.fail()
        return self.disk.crash(self._world.random)

    @property
    def is_running(self) -> bool:
        return self.raft is not None

    @property
    def is_writing(self) -> bool:
        return self._inflight is not None

    # Input

    def _tick(self) -> None:
        self._world.after(self.tick_length, self, self._tick)
        self.jump(1)

    def jump(self, ticks: int) -> None:
        if self.raft:
            for _ in range(ticks):
                self.raft.tick()
            self._pump()

    def receive(self, message: Message) -> None:
        if self.raft is not None:
            self.raft.step(message)
            self._pump()

    def write(self, command: Command, answer: Answer) -> None:
        if self.raft is None:
            answer(LOST)
            return
        try:
            term, index = self.raft.propose([command.encode()])
        except NotLeader:
            answer(LOST)
            return
        self._displace(index)
        self._writes[index] = Waiter(term, answer)
        self._pump()

    def _displace(self, index: int) -> None:
        """The entry that was expected there was truncated."""
        if index in self._writes:
            self._writes.pop(index).answer(LOST)

    def read(self, key: str, answer: Answer) -> None:
        """Whatever the role of this node: a follower relays it to its leader, as a real node does."""
        if self.raft is None:
            answer(LOST)
        elif self.leader and not self.leads:
            world, leader, witness = self._world, self.leader, (self.name, self.raft.term)
            world.seen[FOLLOWER_READS] += 1
            world.nemesis.asked(self.name, leader)

            def answer_back(result: Any) -> None:
                world.relay(leader, self.name, lambda: answer(result))

            world.relay(self.name, leader, lambda: world.hosts[leader].confirm_read(key, answer_back, witness))
        else:
            self.confirm_read(key, answer)

    def confirm_read(self, key: str, answer: Answer, witness: tuple[str, int] = ("", 0)) -> None:
        if self.raft is not None:
            context = str(self._world.count()).encode()
            self._reads[context] = Read(lambda: answer(self.machine.values.get(key)), lambda: answer(LOST))
            self.raft.read(context, witness)
            self._pump()

    def ask(self, request: Callable[[Raft], object]) -> None:
        """Anything else that the core can be asked, by whoever runs the cluster."""
        if self.raft:
            request(self.raft)
            self._pump()

    def compact(self, keep: int) -> bool:
        if self.raft is None:
            return False
        snapshot = self.raft.compact(self.raft.status().applied, self.machine.snapshot(), keep)
        if snapshot is None:
            return False
        self._world.checkers.state(self.name, snapshot)
        self.disk.compact(snapshot, keep)
        return True

    # The driver's loop

    def _pump(self) -> None:
        raft = self.raft
        while raft is not None and raft is self.raft and raft.has_ready():
            ready = raft.ready()
            world = self._world
            if ready.role is Role.LEADER and not self.leads:
                world.nemesis.elected(self)
            self.leads, self.leader = ready.role is Role.LEADER, ready.leader or ""
            world.trace(self, ready)
            # A sole voter elects itself before its term is saved. If it crashes first, it has never led that term.
            if ready.role is Role.LEADER and self.disk.written.hard_state.term < ready.term:
                self._check_when_saved = partial(world.checkers.ready, self.name, ready, self.disk.written.copy())
            else:
                self._check_when_saved = None
                world.checkers.ready(self.name, ready, self.disk.written)
            world.send(ready.early_messages)
            self.disk.save(ready)
            if ready.must_sync and (delay := world.sync_delay(self)):
                self._inflight = ready
                world.after(delay, self, self._on_synced)
                return
            self._finish(ready)
        if raft is not None and raft is self.raft and self._inflight:
            self._world.send(raft.early_messages())

    def _on_synced(self) -> None:
        ready, self._inflight = self._inflight, None
        if ready is not None:
            self._finish(ready)
            self._pump()

    def _finish(self, ready: Ready) -> None:
        world, raft = self._world, self.raft
        if raft is None:
            return
        if ready.must_sync:
            self.disk.sync()
        if self._check_when_saved is not None:
            self._check_when_saved()
        world.send(ready.messages)
        if ready.snapshot:
            world.checkers.state(self.name, ready.snapshot)
            self.machine, self.applied = Machine(ready.snapshot.data), ready.snapshot.index
            for waiter in self._writes.values():
                waiter.answer(LOST)
            self._writes.clear()
        self._apply(ready)
        raft.advance(ready)
        for context in ready.reads:
            self._reads.pop(context).look()
        for context in ready.failed_reads:
            self._reads.pop(context).fail()

    def _apply(self, ready: Ready) -> None:
        world = self._world
        for entry in ready.committed:
            if ready.role is Role.LEADER:
                world.check_durability(self, entry)
            result = None
            if entry.kind is EntryKind.COMMAND:
                result = self.machine.apply(Command.decode(entry.data))
            world.checkers.applied(self.name, self.applied, entry, result)
            self.applied = entry.index
            waiter = self._writes.pop(entry.index, None)
            if waiter:
                waiter.answer(result if waiter.term == entry.term else LOST)

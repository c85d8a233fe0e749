"""Runs in which hosts are replaced as containers are: the new one has an empty disk, the old one is gone for good.

Leaders change the members by the real rules. In half of the runs other things go wrong meanwhile; the deploy then
also waits while the tools would warn that the next failure loses the majority.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from random import Random

from dref_django.backends.raft.cluster.membership import MembershipRules, Situation
from dref_django.backends.raft.core.errors import RaftError
from dref_django.backends.raft.core.membership import quorum
from dref_django.backends.raft.core.messages import Demote
from dref_django.backends.raft.core.ready import RaftStatus, Role

from .checkers import Violation
from .disk import Disk
from .faults import Scenario
from .host import Host
from .world import CALM_TIME, Tracer, World

ROUND = 8.0
"""Time between two looks of the leaders, and of the deploy."""
FAULTY_TIME = 1500.0
LEAVE_TIME = 200.0
"""How long a node that stops in order waits to be rid of its vote."""
SILENCE = 150.0
"""How long the connections of a host that vanishes stay open."""
START_TIME = 80.0
"""How long a new host takes to start, after another has vanished."""
PLANS = ("start first", "stop first", "either order", "scale", "all at once")
ENDS = ("in order", "killed", "vanishes")

Steps = Iterator[Callable[[], bool]]
"""Yields what must hold before it goes on."""


class Deploy(World):
    def __init__(self, seed: int, tracer: Tracer | None = None, nodes: int = 3) -> None:
        random = Random(seed)
        self.plan = PLANS[seed % len(PLANS)]
        self.has_faults = self.plan != "all at once" and random.random() < 0.5
        self.rules = MembershipRules(voters=random.choice((3, 5, 5)), away_ticks=5, lost_ticks=60)
        drawn = Scenario.draw(random)
        faults = tuple(kind for kind in drawn.faults if kind != "change members") or ("crash",)
        scenario = replace(drawn, nodes=nodes, clients=2, think=15.0, faults=faults, fault_every=80.0)
        scenario = replace(scenario, max_batch_bytes=1000, max_inflight=4)  # or no new host ever catches up
        if not self.has_faults:
            scenario = replace(scenario, faults=("compact",), loss=0.0, stragglers=0.0, jitter=min(4.0, drawn.jitter))
        super().__init__(seed, scenario, tracer)
        self._leaving: dict[str, set[str]] = {}
        """Of each leader, the nodes that have asked it to leave."""
        self._connected_until: dict[str, float] = {}
        self._one_off: set[str] = set()

    def run(self) -> Counter[str]:
        for client in self.clients:
            client.start()
        self.nemesis.start()
        self.after(FAULTY_TIME, None, self.nemesis.stop)
        self._keep_members()
        for is_done in self._steps():
            self._wait_for(is_done, f"the deploy ({self.plan}) is stuck")
        self.nemesis.stop()
        self._wait_for(self._has_right_members, "the members are not the hosts that run")
        self._calm_down()
        return self.seen

    def _wait_for(self, is_done: Callable[[], bool], complaint: str) -> None:
        until = max(self.now, FAULTY_TIME) + CALM_TIME
        while not is_done():
            look = self.now + ROUND
            while self.now < look:
                self._step_until(until, complaint)

    # What the nodes do

    def _leaders(self) -> list[tuple[Host, RaftStatus]]:
        """The latest one first."""
        running = [(host, host.raft.status()) for host in self.hosts.values() if host.raft]
        leaders = [each for each in running if each[1].role is Role.LEADER and each[0].paused_until <= self.now]
        return sorted(leaders, key=lambda each: -each[1].term)

    def _reachable(self, leader: str) -> set[str]:
        return {
            name
            for name, host in self.hosts.items()
            if name != leader
            and (host.is_running or self._connected_until.get(name, 0.0) > self.now)
            and not {(leader, name), (name, leader)} <= self.blocked
        }

    def _situation(self, status: RaftStatus) -> Situation:
        leader = status.node_id
        leaving = self._leaving.get(leader, ())
        return Situation(status, self.rules, self._reachable(leader), leaving=leaving, one_off=self._one_off)

    def _keep_members(self) -> None:
        self.after(ROUND, None, self._keep_members)
        for host, status in self._leaders():
            if change := self._situation(status).next_change():
                self.note(f"{host.name} proposes {change}")
                with suppress(RaftError):
                    host.ask(lambda raft, change=change: raft.propose_members(change))
                    if isinstance(change, Demote) and not self._is_going(change.node):
                        self.seen["votes taken from a host that came back"] += 1

    def _is_going(self, name: str) -> bool:
        return self.hosts[name].is_retired or any(name in names for names in self._leaving.values())

    def _may_leave(self, name: str) -> bool:
        for _, status in self._leaders()[:1]:
            self._leaving.setdefault(status.node_id, set()).add(name)
            return not self._situation(status).should_wait(name)
        return False

    # What the deploy does

    def _steps(self) -> Steps:
        yield from self._wait_until_ready(*self._living())
        if self.plan == "scale":
            yield from self._start(2)
            yield from self._stop(*self.random.sample(self._living(), 2), at_once=self.rules.voters == 5)
            yield from self._wait_until_ready(*self._living())
            yield from self._stop(self.random.choice(self._living()))
        elif self.plan == "all at once":
            old = self._living()
            yield from self._start(3)
            yield from self._stop(*old, end="in order")
        else:
            for _ in range(6):
                yield from self._replace(self._living()[0])

    def _replace(self, old: str) -> Steps:
        starts_first = self.random.random() < 0.5 if self.plan == "either order" else self.plan == "start first"
        if starts_first:
            yield from self._start(1)
        else:  # one by one: not at the moment at which the last one was stopped
            yield from self._wait_until_ready(*self._living())
        yield from self._stop(old)
        if not starts_first:
            yield from self._start(1)

    def _living(self) -> list[str]:
        return [name for name, host in self.hosts.items() if not host.is_retired]

    def _start(self, count: int) -> Steps:
        names = [self.add_host(f"n{len(self.hosts) + 1}", Disk()).name for _ in range(count)]
        self.note(f"{names} start")
        yield from self._wait_until_ready(*names)

    def _wait_until_ready(self, *names: str) -> Steps:
        yield lambda: any(set(names) <= self._situation(status).settled() for _, status in self._leaders()[:1])

    def _can_lose(self, names: Iterable[str]) -> bool:
        for _, status in self._leaders()[:1]:
            voters = status.members.voters
            left = voters.intersection(self._living()).difference(names)
            is_whole = voters <= set(self._living()) and all(self.hosts[name].is_running for name in voters)
            return is_whole and len(left) >= quorum(voters) and bool(self._situation(status).settled())
        return False

    def _stop(self, *names: str, end: str = "", at_once: bool = True) -> Steps:
        if not at_once or (self.has_faults and len(names) > 1):
            for name in names:
                yield lambda name=name: self._can_lose([name])
                yield from self._stop(name)
            return
        if self.has_faults:
            yield lambda: self._can_lose(names)
        end, staying = end or self.random.choice(ENDS), list(names)
        self.seen[end] += 1
        until = self.now + (LEAVE_TIME * len(names) if end == "in order" else 0.0)

        def have_all_gone() -> bool:
            for name in [name for name in staying if self.now >= until or self._may_leave(name)]:
                staying.remove(name)
                self._retire(self.hosts[name], end)
            return not staying

        yield have_all_gone
        if end == "vanishes":
            started = self.now + START_TIME
            yield lambda: self.now >= started

    def _retire(self, host: Host, end: str) -> None:
        self.note(f"{host.name} is gone for good: {end}")
        if end == "in order" and host.leads:
            with suppress(RaftError):
                host.ask(lambda raft: raft.transfer(None))
        if end == "vanishes":
            self._connected_until[host.name] = self.now + SILENCE
        host.is_retired = True
        if host.is_running:
            host.crash()
        self.seen["hosts retired"] += 1
        disks = [self.hosts[name].disk.durable for name in self._living()]
        if not any(disk.covers(self.checkers.committed[-1].entry) for disk in disks):
            raise Violation(f"acknowledged writes: only {host.name} had {self.checkers.committed[-1].entry}")

    def _has_right_members(self) -> bool:
        """Whoever was only away votes again, and whoever is gone is no member, but to keep three voters."""
        living = set(self._living())
        for _, status in self._leaders()[:1]:
            voters, learners = status.members.voters, status.members.learners
            has_all_votes = len(voters & living) == min(len(living), self.rules.voters)
            return has_all_votes and learners == living - voters and (voters <= living or len(voters) == 3)
        return False

    def _members(self) -> list[Host]:
        return [host for host in super()._members() if not host.is_retired]


class Commands(Deploy):
    """A site of one or three hosts, and commands in containers of their own, which end in any way and all at once.

    In some runs a command came first and has founded the cluster.
    """

    def __init__(self, seed: int, tracer: Tracer | None = None) -> None:
        super().__init__(seed, tracer, nodes=(1, 1, 3)[seed % 3])
        self.plan = "a command founds" if seed % 3 == 0 else "commands"

    def _steps(self) -> Steps:
        if self.plan == "a command founds":
            self._one_off.add("n1")
            yield from self._start(1)
            yield lambda: self.nemesis.is_stopped  # a crash at its end is a crash of the only voter
            yield lambda: self._may_leave("n1")
            self._retire(self.hosts["n1"], "in order")
        for _ in range(2):
            first = len(self.hosts) + 1
            names = [f"n{first + number}" for number in range(self.random.randint(1, 4))]
            self._one_off.update(names)
            yield from self._start(len(names))
            if self.has_faults and self.scenario.nodes > 1:  # a command may stand in for a host that has crashed
                yield lambda: self.nemesis.is_stopped
                yield from self._wait_until_ready(*self._living())
            self.has_faults = False  # nobody looks at the cluster before a command ends
            yield from self._stop(*names)


def sweep_deploys(seeds: Iterable[int], kind: type[Deploy] = Deploy) -> Counter[str]:
    """What happened in all runs together. Raises Violation with the command that replays the failing seed."""
    met: Counter[str] = Counter()
    for seed in seeds:
        try:
            met += kind(seed).run()
        except Exception as error:
            again = f"python -m tests.backends.raft.simulation --deploy --seed {seed} --trace"
            if kind is not Deploy:
                again = f"{kind.__name__}({seed}, print).run()"
            raise Violation(f"seed {seed}: {error}\nagain: {again}") from error
    return met

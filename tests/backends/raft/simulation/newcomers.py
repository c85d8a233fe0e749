"""Runs in which hosts with empty disks start while the hosts with the values are stopped or out of reach.

Founding and who may serve are the real rules. There is no log: a founded cluster has its id at once. In some
runs it gets values too.
"""

from random import Random

from dref_django.backends.raft.cluster.founding import NOBODY, FoundingStep, News, decide
from dref_django.backends.raft.cluster.identity import STEPS as STEPS_OUT
from dref_django.backends.raft.cluster.identity import NodeIdentity
from dref_django.backends.raft.core.messages import Members

from .checkers import Violation

FIRST = "first"
STEPS = 150
"""Of each part of a run: apart, and together."""
CALM_ROUNDS = 6
ABSENCES = ("silent", "unlisted", "stopped")
"""How the old hosts are away: listed but out of reach; missing from the name; or refusing connections, as the spare
hosts of a written list do."""


class Host:
    """Its name is its node's id and its address."""

    def __init__(self, name: str, cluster: str = "", voters: frozenset[str] = NOBODY) -> None:
        self.name = name
        self.promised = NOBODY
        self.news: dict[str, News] = {}
        self.identity = NodeIdentity(name, "life", cluster, Members(voters))
        self.identity.has_values = lambda: cluster == FIRST

    def restart(self) -> None:
        self.identity.since = 0
        self.identity.found.clear()
        self.news.clear()


class Newcomers:
    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._random = random = Random(seed)
        voters = frozenset(f"old{number}" for number in range(random.choice((1, 3))))
        self._old = [Host(name, FIRST, voters) for name in sorted(voters)]
        self._new = [Host(f"new{number}") for number in range(random.randint(1, 6))]
        self._expect = random.randint(len(self._new) // 2 + 1, len(self._new))
        self._absence = ABSENCES[seed % len(ABSENCES)]
        self._is_written = random.random() < 0.3  # whether a second cluster gets values
        self._is_apart = True
        self._has_founded = False
        self._now = 0

    def run(self) -> str:
        """Returns what has become of the new hosts: "joined", "gave way" or "went on". Raises Violation."""
        hosts = [*self._old, *self._new]
        for self._is_apart in (True, False):
            for _ in range(STEPS):
                host = self._random.choice(hosts)
                if self._is_apart and self._absence == "stopped" and host in self._old:
                    continue
                if self._random.random() < 0.05:
                    host.restart()
                self._step(host, loss=0.2)
        for host in hosts * CALM_ROUNDS:
            self._step(host, loss=0.0)
        serving = {host.name: host.identity.cluster for host in hosts if host.identity.since}
        if self._has_second_values:
            self._check(len(set(serving.values())) <= 1, "two clusters serve")
            refused = [host for host in self._old if host.name not in serving]
            self._check(all(STEPS_OUT in host.identity.why_wait() for host in refused), "a host does not say why")
            return "went on" if refused else "gave way"
        self._check(all(host.name in serving for host in self._old), "a host with the values does not serve")
        self._check(set(serving.values()) == {FIRST}, "an empty cluster serves beside the hosts with the values")
        self._check(self._has_founded or len(serving) == len(hosts), "a new host has not joined")
        return "gave way" if self._has_founded else "joined"

    @property
    def _has_second_values(self) -> bool:
        return self._has_founded and self._is_written

    def _check(self, holds: bool, complaint: str) -> None:
        if not holds:
            raise Violation(f"seed {self._seed}: {complaint}")

    def _step(self, host: Host, loss: float) -> None:
        self._now += 1
        identity, side = host.identity, self._old if host in self._old else self._new
        listed = side if self._is_apart and self._absence == "unlisted" else [*self._old, *self._new]
        for other in listed:
            answers = (other in side or not self._is_apart) and self._random.random() >= loss
            identity.note(other.name, other.identity.describe() if answers else None)
            host.news.pop(other.name, None)
            if answers and other is not host and other.identity.since:
                sees = frozenset((other.name, *other.news))
                host.news[other.name] = News(bool(other.identity.cluster), sees, other.promised, 5)
        if not identity.since:
            if not identity.why_wait():
                identity.begin(self._now)
        elif identity.why_stop():
            self._check(host in self._new or self._has_second_values, "a host with the values has stopped")
            host.restart()
        elif not identity.cluster:
            awaited = side if self._is_apart and self._absence == "stopped" else listed
            self._found(host, {other.name: "silent" for other in awaited if other.name not in {host.name, *host.news}})

    def _found(self, host: Host, unanswered: dict[str, str]) -> None:
        identity = host.identity
        decision = decide(host.name, self._expect, 5, host.promised, host.news, unanswered)
        if decision.step is FoundingStep.PROMISE:
            host.promised = decision.nodes
        elif decision.step is FoundingStep.FOUND:
            self._check(self._is_apart and self._absence != "silent", "a second cluster was founded")
            identity.cluster, identity.members = "+".join(sorted(decision.nodes)), Members(decision.nodes)
            identity.has_values = lambda: self._is_written
            self._has_founded = True
        elif decision.step is FoundingStep.JOIN:
            identity.cluster = next(identity.found[name].cluster for name, news in host.news.items() if news.has_state)

"""Hosts that run schedules in virtual time, while they are killed, frozen and cut off, and their clocks are wrong.

The decisions are those of `dref_django.schedules.rules`; simulated are the hosts, the network and the shared states. A
host reads a state and writes another one later, so hosts race. Requests and replies are lost.
"""

import heapq
import itertools
import random
from collections import Counter
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from functools import partial

from dref_django.schedules.declared import Schedule
from dref_django.schedules.rules import (
    Claimant,
    Outcome,
    Run,
    ScheduleState,
    adopt,
    claim,
    finish,
    give_back,
    wake_at,
)

TTL = timedelta(seconds=10)
SECOND = timedelta(seconds=1)
Change = Callable[[ScheduleState, datetime], ScheduleState | None]


class Host:
    """One scheduler. `life` counts its starts: what an earlier one had planned does not happen any more."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.life = 0
        self.session = ""
        self.is_up = False
        self.frozen_until = self.cut_until = datetime.min.replace(tzinfo=UTC)
        self.clock_error = timedelta()
        self.plans: dict[str, datetime] = {}
        self.asks: set[str] = set()


class Simulation:
    def __init__(self, schedules: Sequence[Schedule], start: datetime, seed: int, hosts: int = 3) -> None:
        self.now = start
        self.schedules = {schedule.name: schedule for schedule in schedules}
        self.hosts = [Host(number) for number in range(hosts)]
        self.states = {schedule.name: ScheduleState() for schedule in schedules}
        self.starts: Counter[tuple[str, datetime]] = Counter()
        self.latest = timedelta()
        """The longest time between a planned moment and its start, while a host was there all the time."""
        self.died_in_between: set[tuple[str, datetime]] = set()
        """Claimed by a host that was killed before it called the function."""
        self.decided: list[tuple[str, datetime, datetime]] = []
        """Schedule, planned time, moment of the claim."""
        self.ready: list[tuple[datetime, datetime]] = []
        """Times in which at least one host could start something."""
        self.faults = 0
        self._random = random.Random(seed)
        self._deadlines: dict[str, datetime] = {}
        """When the lease of a session ends that is not renewed any more."""
        self._events: list[tuple[datetime, int, Callable[[], None]]] = []
        self._numbers = itertools.count()
        self._ready_since: datetime | None = None
        for host in self.hosts:
            self._begin(host)

    # --- time -----------------------------------------------------------------------------------------------------

    def run(self, until: datetime) -> None:
        while self._events and self._events[0][0] <= until:
            self.now, _, event = heapq.heappop(self._events)
            event()
        self.now = until
        self._note_readiness(ended=True)

    def _at(self, moment: datetime, event: Callable[[], None]) -> None:
        heapq.heappush(self._events, (max(moment, self.now), next(self._numbers), event))

    def _on(self, host: Host, moment: datetime, event: Callable[[], None]) -> None:
        """On a host: never if it is killed before, and later if it is frozen then."""
        life = host.life

        def act() -> None:
            if host.life == life and host.is_up:
                if host.frozen_until > self.now:
                    self._at(host.frozen_until, act)
                else:
                    event()

        self._at(moment, act)

    def _latency(self) -> timedelta:
        return timedelta(milliseconds=self._random.choice([1, 1, 1, 2, 5, 50]))

    # --- hosts ----------------------------------------------------------------------------------------------------

    def _begin(self, host: Host) -> None:
        host.life, host.is_up, host.plans = host.life + 1, True, {}
        host.asks = set()
        host.frozen_until = host.cut_until = datetime.min.replace(tzinfo=UTC)
        self._renew(host)
        for schedule in self.schedules.values():
            self._change(host, schedule, partial(adopt, schedule), lambda: None)
            self._look(host, schedule)
        self._note_readiness()

    def _renew(self, host: Host) -> None:
        if self._deadlines.get(host.session, self.now) <= self.now:
            host.session = f"{host.number}.{next(self._numbers)}"
        self._deadlines[host.session] = datetime.max.replace(tzinfo=UTC)

    def fault(self) -> None:
        """Something happens to one host; or its clock goes wrong by a moment."""
        self.faults += 1
        host = self._random.choice(self.hosts)
        length = SECOND * self._random.choice([0.1, 2, 9, 11, 60, 600, 5000])
        if not host.is_up or host.frozen_until > self.now or host.cut_until > self.now:
            return
        host.clock_error = timedelta(milliseconds=self._random.randrange(-100, 100))
        kind = self._random.choice(["kill", "freeze", "cut", "clock"])
        if kind == "clock":
            return
        self._deadlines[host.session] = self.now + TTL * self._random.uniform(0.66, 1)
        if kind == "kill":
            host.is_up = False
            self._at(self.now + length, lambda: self._begin(host))
        elif kind == "freeze":
            host.frozen_until = self.now + length
        else:
            host.cut_until = self.now + length
        if kind != "kill":
            self._on(host, self.now + length, lambda: self._recover(host))
        self._note_readiness()

    def _recover(self, host: Host) -> None:
        self._renew(host)
        self._note_readiness()
        for schedule in self.schedules.values():
            self._look(host, schedule)

    def _note_readiness(self, *, ended: bool = False) -> None:
        ready = any(host.is_up and max(host.frozen_until, host.cut_until) <= self.now for host in self.hosts)
        if ready and not ended and self._ready_since is None:
            self._ready_since = self.now
        elif self._ready_since is not None and (ended or not ready):
            self.ready.append((self._ready_since, self.now))
            self._ready_since = None

    # --- what a scheduler does --------------------------------------------------------------------------------------

    def _look(self, host: Host, schedule: Schedule) -> None:
        if host.cut_until > self.now:
            return
        state = self.states[schedule.name]
        at = wake_at(schedule, state)
        if state.running and schedule.name not in host.asks:
            host.asks.add(schedule.name)
            self._on(host, self.now + 5 * SECOND, lambda: self._ask(host, schedule))
        if at is not None and at <= self.now + host.clock_error:
            self._claim(host, schedule)
        elif at is not None and host.plans.get(schedule.name) != at:
            host.plans[schedule.name] = at
            self._on(host, at - host.clock_error, lambda: self._wake(host, schedule))

    def _ask(self, host: Host, schedule: Schedule) -> None:
        """Whether the hosts of its runs still live."""
        host.asks.discard(schedule.name)
        self._claim(host, schedule)
        self._look(host, schedule)

    def _wake(self, host: Host, schedule: Schedule) -> None:
        host.plans.pop(schedule.name, None)
        self._look(host, schedule)

    def _claim(self, host: Host, schedule: Schedule) -> None:
        ended = {session for session, deadline in self._deadlines.items() if deadline <= self.now}
        claimed: list[Run] = []
        key = f"{host.number}.{next(self._numbers)}"

        def function(state: ScheduleState, now: datetime) -> ScheduleState | None:
            step = claim(schedule, state, now, Claimant(host.session, str(host.number), key), ended)
            claimed[:] = [step.run] if step is not None and step.run is not None else []
            return None if step is None else step.state

        def done() -> None:
            for run in claimed:
                self._start(host, schedule, run)

        def unknown() -> None:
            for run in claimed:
                self._give_back(host, schedule, run)

        if len(self._deadlines) > 50:
            self._deadlines = {session: end for session, end in self._deadlines.items() if end > self.now - 9999 * TTL}
        self._change(host, schedule, function, done, unknown, claimed)

    def _start(self, host: Host, schedule: Schedule, run: Run) -> None:
        self.died_in_between.discard((schedule.name, run.planned))
        if self._deadlines[host.session] <= self.now or host.session != run.session:
            self._give_back(host, schedule, run)
            return
        self.starts[schedule.name, run.planned] += 1
        took = SECOND * self._random.choice([0.01, 0.5, 5, 90])
        end: Change = lambda state, now: finish(state, run, now, Outcome.OK)  # noqa: E731
        self._on(host, self.now + took, lambda: self._change(host, schedule, end, lambda: None))

    def _give_back(self, host: Host, schedule: Schedule, run: Run) -> None:
        self._change(host, schedule, lambda state, _: give_back(state, run), lambda: None)

    def _change(
        self,
        host: Host,
        schedule: Schedule,
        function: Change,
        done: Callable[[], None],
        unknown: Callable[[], None] | None = None,
        claimed: Sequence[Run] = (),
    ) -> None:
        """Reads the state, computes the next, and writes it if nobody was faster. While the host is cut off it tries
        again, or calls `unknown` when the network is back: then the write may have been applied."""
        if host.cut_until > self.now:
            again = unknown or (lambda: self._change(host, schedule, function, done))
            self._on(host, host.cut_until, again)
            return
        seen = self.states[schedule.name]
        new = function(seen, self.now + host.clock_error)

        def write() -> None:
            if self.states[schedule.name] is not seen:
                self._change(host, schedule, function, done, unknown, claimed)
                return
            is_lost = host.cut_until > self.now
            if new is not None and not (is_lost and self._random.random() < 0.5):
                self.states[schedule.name] = new
                for run in claimed:
                    self.died_in_between.add((schedule.name, run.planned))
                    self.decided.append((schedule.name, run.planned, self.now))
                for other in self.hosts:
                    self._on(other, self.now + self._latency(), partial(self._look, other, schedule))
            if is_lost:
                self._change(host, schedule, function, done, unknown, claimed)
            else:
                self._on(host, self.now + self._latency(), done)

        self._on(host, self.now + self._latency(), write)

"""Schedules due each second, on processes of which one is killed again and again.

DREF_SOAK=600 python -m pytest tests/schedules/test_killed_hosts.py -s        # seconds for each backend
"""

import os
import random
import time
from collections import Counter
from contextlib import ExitStack

import pytest

from dref_django.backends import Backend
from dref_django.schedules.declared import Schedule
from dref_django.schedules.states import state_of
from tests.support.children import Child
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

SECONDS = float(os.environ.get("DREF_SOAK", "10"))
KILL_EVERY = 10.0 if SECONDS > 60 else 3.0
HOSTS = 3

HOST = """
import time
from dref_django.schedules.scheduler import Scheduler

@schedule(every=1, missed="all", overlap="allow", name="once")
def once():
    say("once", int(current_run().planned.timestamp()), time.time())

@schedule(every=1, missed="all", overlap="allow", retry=True, name="again")
async def again():
    say("again", int(current_run().planned.timestamp()), time.time())

scheduler = Scheduler("default", threads=1)  # so it has at most one claim that it has not started
say("ready")
scheduler.run()
"""


@pytest.mark.trial
@pytest.mark.timeout(SECONDS + 10 * PATIENCE)
def test_every_second_has_its_run(served_backend: Backend, capsys: pytest.CaptureFixture[str]) -> None:
    ran: dict[str, list[tuple[int, float]]] = {"once": [], "again": []}
    kills, chance = 0, random.Random(1)
    with ExitStack() as stack:
        hosts = [stack.enter_context(Child(HOST, served_backend)) for _ in range(HOSTS)]
        for host in hosts:
            host.hears("ready", PATIENCE)
        wait_until(lambda: all(state_of(Schedule(name, print)).get().runs for name in ran), "first runs", PATIENCE)
        began, end = time.time(), time.time() + SECONDS
        while time.time() < end:
            time.sleep(KILL_EVERY)
            victim = chance.randrange(HOSTS)
            hosts[victim].kill()
            kills += 1
            collect(hosts[victim], ran)
            hosts[victim] = stack.enter_context(Child(HOST, served_backend))
        hosts[victim].hears("ready", PATIENCE)
        until = time.time()
        wait_until(lambda: all(is_settled(name, until) for name in ran), "lost runs to be found", PATIENCE)
        for host in hosts:
            host.kill()
            collect(host, ran)

    due = set(range(int(began) + 1, int(until)))
    once, again = (Counter(planned for planned, _ in ran[name]) for name in ("once", "again"))
    late = sorted(at - planned for planned, at in ran["once"] if planned in due)
    with capsys.disabled():
        print(
            f"\n{type(served_backend).__name__}: {len(due)} seconds, {kills} kills, {len(due - set(once))} lost, "
            f"{sum(count > 1 for count in again.values())} retried twice; late by {late[len(late) // 2] * 1000:.0f} ms "
            f"(median), {late[len(late) * 99 // 100] * 1000:.0f} ms (99 %), {late[-1] * 1000:.0f} ms (most)"
        )
    assert not [planned for planned, count in once.items() if count > 1]
    assert len(due - set(once)) <= kills  # whoever is killed between the claim and the start takes it along
    assert not due - set(again)


def is_settled(name: str, until: float) -> bool:
    """Whether all occurrences up to that moment have ended, and none waits to be started again."""
    state = state_of(Schedule(name, print)).get()
    is_running = any(run.planned.timestamp() <= until for run in state.running)
    return state.after.timestamp() > until and not is_running and not state.requests


def collect(host: Child, ran: dict[str, list[tuple[int, float]]]) -> None:
    """All that it said before it was killed."""
    for word, *rest in host.rest():
        if word in ran:
            ran[word].append((rest[0], rest[1]))

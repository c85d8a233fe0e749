"""Threads buy and return a few items while the server is killed or cut off, and their history is linearizable.

`tests/backends/raft/test_crashes.py` and `test_cuts.py` also kill single Raft nodes, and cut them from each other.
"""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

import pytest

from dref_django import Counter, OutcomeUnknown, Unavailable
from tests.faults.linearizability import Recorder, Ref, check
from tests.support.bounded_calls import add_within
from tests.support.effort import THOROUGH
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.trial, pytest.mark.skipif(not THOROUGH, reason="runs with THOROUGH=1")]

BUYERS = 8
CEILING = 3
"""So low that most calls race for the last item, or for the last free place."""
SHORT_TIMEOUT = 1.0
BURST = 200
ROUNDS = 3


class Rush:
    """Buyers that go on whatever happens, and record what they were told."""

    def __init__(self, alias):
        self.alias = alias
        self.recorder = Recorder()
        self.answers = []
        self.failures = []
        self.is_over = threading.Event()
        self.counter = Counter("stock-0", using=alias)

    def buy(self, buyer):
        dice = random.Random(buyer)
        while not self.is_over.is_set():
            try:
                self.answers.append(self._call(buyer, dice))
            except (OutcomeUnknown, Unavailable) as error:
                self.failures.append(error)

    def _call(self, buyer, dice):
        counter = self.counter
        bounded = partial(add_within, counter)
        choices = [
            ("write", (dice.randint(0, CEILING),), counter.set),
            ("add", (dice.choice((1, -1)),), counter.increment),
        ]
        choices += [("add_within", (-1, 0), bounded), ("add_within", (1, CEILING), bounded)] * 10
        op, args, do = dice.choice(choices)
        with self.recorder.call(buyer, op, args, key=counter.name) as call:
            call.result = do(*args)
        return call.result

    def wait_for_answers(self):
        goal = len(self.answers) + BURST
        wait_until(lambda: len(self.answers) >= goal, "further answers", PATIENCE)

    def wait_for_failure(self):
        before = len(self.failures)
        wait_until(lambda: len(self.failures) > before, "a call to fail", PATIENCE)


@contextmanager
def killed(lab):
    lab.server.kill()
    yield
    lab.server.start()


@contextmanager
def cut_off(lab):
    lab.proxy.blackhole()
    yield
    lab.proxy.heal()


@contextmanager
def without_replies(lab):
    lab.proxy.blackhole(requests=False)
    yield
    lab.proxy.heal()


@pytest.mark.parametrize("fault", [killed, cut_off, without_replies])
def test_history_of_a_rush_is_linearizable(lab, fault):
    with lab.here(timeout=SHORT_TIMEOUT) as alias, ThreadPoolExecutor(BUYERS) as threads:
        rush = Rush(alias)
        buyers = [threads.submit(rush.buy, buyer) for buyer in range(BUYERS)]
        try:
            for number in range(ROUNDS):
                # Many unknown outcomes on one counter could explain any result.
                rush.counter = Counter(f"stock-{number}", using=alias)
                rush.wait_for_answers()
                with fault(lab):
                    rush.wait_for_failure()
                rush.wait_for_answers()
        finally:
            rush.is_over.set()
        for buyer in buyers:
            buyer.result(PATIENCE)
    result = check(Ref(), rush.recorder.history())
    assert result.ok, result.explanation
    refusals = [answer for answer in rush.answers if isinstance(answer, dict)]
    assert 0 < len(refusals) < len(rush.answers) / 2

"""A leader whose process is busy goes on leading, at default timeouts: threads that burn CPU, a call with the GIL.

The followers' clocks run on the processor time that the leader gets, so other work on the machine does not count.
"""

from collections import Counter
from contextlib import ExitStack, closing
from pathlib import Path
from unittest.mock import patch

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.node.driver import Driver
from tests.backends.raft.clusters import Cluster
from tests.faults.driver import program
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.trial

BUSY = """
import ctypes, os, sys, threading, time
from dref_django import Counter
from dref_django.backends.raft.node.node import ELECTION_TICKS, TICK
counter = Counter("busy")
counter.set(1)
print("serves", flush=True)
sys.stdin.readline()
def hold_the_gil(seconds):
    os.write(1, b"tick\\n" * round(seconds / TICK))
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))
def burn():
    while not over.is_set():
        sum(range(1000))
over = threading.Event()
threads = [threading.Thread(target=burn) for _ in range(8)]
for thread in threads:
    thread.start()
began = time.process_time()
for tick in range(3 * ELECTION_TICKS):       # a follower waits for twice as many at most
    while time.process_time() < began + tick * TICK:
        time.sleep(TICK / 2)
    os.write(1, b"tick\\n")
    if tick == ELECTION_TICKS // 2:
        hold_the_gil(0.5)
over.set()
for thread in threads:
    thread.join()
hold_the_gil(0.5)
print(counter.increment(), flush=True)
sys.stdin.readline()
"""


def test_busy_process_keeps_leading_at_default_timeouts(tmp_path: Path) -> None:
    allowed, taken, tick = 0, Counter(), Driver.tick

    def tick_if_allowed(follower: Driver) -> None:
        if follower.raft.status().node_id not in voters:  # a node of a fixture that outlives its tests
            tick(follower)
        elif taken[follower] < allowed:
            taken[follower] += 1
            tick(follower)

    with Cluster(tmp_path) as cluster, ExitStack() as stack, program(BUSY, cluster.environment(0), PATIENCE) as busy:
        for node in (1, 2):
            stack.enter_context(closing(RaftBackend(Params(options=cluster.options(node))))).attach()
        assert busy.stdout.readline() == "serves\n"
        wait_until(lambda: cluster.has_caught_up(3), "all nodes to follow", PATIENCE)
        cluster.lead(0)
        voters = cluster.status()["voters"]
        with patch.object(Driver, "tick", tick_if_allowed):
            before = cluster.status()
            busy.stdin.write("go\n")
            while (line := busy.stdout.readline()) == "tick\n":
                allowed += 1
            assert line == "2\n"
            after = cluster.status()
        assert len(taken) == 2
        assert (after["node"], after["term"]) == (before["node"], before["term"])

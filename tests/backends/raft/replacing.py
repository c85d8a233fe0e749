"""Replaces all hosts of a cluster of real processes, under load, as a deploy of containers does.

python -m tests.backends.raft.replacing --rounds 10

Each new host has another address and an empty disk; the old one's disk is deleted. The deploy knows nothing of Raft:
it only waits until a new host is ready. In the end the clients' history must be linearizable, with one lock holder
at a time.
"""

import argparse
import itertools
import os
import shutil
import tempfile
import time
from collections import deque
from pathlib import Path
from typing import Any

import django

from dref_django.backends.raft.cluster.diagnosis import node_statuses
from tests.backends.raft.clusters import Cluster, KillableWorker
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

HOSTS = 3
WAYS = (
    (True, KillableWorker.kill),
    (False, KillableWorker.close),
    (False, KillableWorker.kill),
    (True, KillableWorker.close),
)
"""Whether the new host starts first, and how the old one ends."""


class Containers(Cluster):
    """Has a port for every host that will ever run. A host knows only those that run when it starts."""

    def __init__(self, directory: Path, rounds: int) -> None:
        super().__init__(directory, HOSTS * (rounds + 1), bare=True)
        self._running = deque(range(HOSTS))
        self._unused = iter(range(HOSTS, len(self.ports)))
        self._hosts: dict[int, KillableWorker] = {}

    def options(self, node: int, **more: Any) -> dict[str, Any]:
        return super().options(node, BOOTSTRAP_EXPECT=HOSTS, CLUSTER=self.prefix, **more)

    def found(self) -> None:
        for number in self._running:
            self._launch(number)
        wait_until(lambda: all(map(self._is_ready, self._running)), "the first hosts", PATIENCE)
        self._wait_until_whole()

    def replace_oldest(self, starts_first: bool, end: Any) -> None:
        if starts_first:
            self._add()
        else:  # one by one: not at the moment at which the last one was stopped
            self._wait_until_whole()
        old = self._running.popleft()
        end(self._hosts.pop(old))
        shutil.rmtree(self.directory / f"node-{old}")
        if not starts_first:
            self._add()

    def _add(self) -> None:
        number = next(self._unused)
        self._running.append(number)
        self._launch(number)
        wait_until(lambda: self._is_ready(number), f"host {number} to be ready", PATIENCE)

    def _launch(self, number: int) -> None:
        self._hosts[number] = self.start(number, NODES=[self.addresses[each] for each in self._running])

    def _is_ready(self, number: int) -> bool:
        """What the health check asks."""
        statuses = node_statuses(self.client, {"": self.addresses[number]}).values()
        return any(status["leader"] and not status["joining"] for status in statuses)

    def _wait_until_whole(self) -> None:
        wait_until(lambda: self.voters() == self.running(), "the hosts that run to be the voters", PATIENCE)

    def running(self) -> set[str]:
        return {self.addresses[number] for number in self._running}

    def voters(self) -> set[str]:
        status = self.status()
        return {status["addresses"].get(node, node) for node in status["voters"]}


def replace_all(directory: Path, rounds: int) -> None:
    """Raises AssertionError or TimeoutError."""
    from tests.backends.raft.crews import Crew  # needs Django's settings

    with Containers(directory, rounds) as cluster:
        cluster.found()
        with Crew(cluster, [cluster.addresses]) as crew:
            for way in itertools.islice(itertools.cycle(WAYS), HOSTS * rounds):
                crew.begin_episode()
                crew.wait_for_more(10)
                cluster.replace_oldest(*way)
            crew.wait_for_more(10)
            crew.stop_and_check()
        wait_until(lambda: cluster.voters() == cluster.running(), "the last hosts to be the voters", PATIENCE)
        cluster.kill_all()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.backends.raft.replacing", description=__doc__)
    parser.add_argument("--rounds", type=int, default=10, help="how often all hosts are replaced (default: 10)")
    rounds, began = parser.parse_args().rounds, time.monotonic()
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "tests.settings")
    django.setup()
    with tempfile.TemporaryDirectory() as directory:
        replace_all(Path(directory), rounds)
    print(f"{HOSTS * rounds} hosts replaced in {time.monotonic() - began:.0f} s: no lost write, no second holder")


if __name__ == "__main__":
    main()

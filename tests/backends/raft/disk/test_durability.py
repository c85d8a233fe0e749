"""An acknowledged write survives a power cut and the loss of a minority: whole nodes, in virtual time.

Each fault comes at the moment of the acknowledgement. `test_storage.py` shows that a real disk is synced.
"""

import asyncio
from contextlib import contextmanager
from random import Random

import pytest

from dref_django.core.commands import Read, Status, Write
from tests.backends.raft.rehearsal.stage import SYNC, Stage
from tests.backends.raft.rehearsal.storage import VirtualDisk
from tests.backends.raft.rehearsal.timeline import virtual_time

SLOW = 0.2
"""Virtual seconds: much longer than an exchange of messages, and shorter than an election time-out."""
ELECTION = 30
"""Virtual seconds in which the nodes have a leader again."""


class Cluster:
    """Running machines, which hold the value 1."""

    def __init__(self, stage):
        self.stage = stage
        self.machines = list(stage.machines.values())
        self.start(self.machines)
        self.ask(self.machines[0], Write("balance", 1))
        stage.loop.run_until_complete(asyncio.sleep(1))  # until every disk has it
        self.leader = stage.machines[self.machines[0].node.driver.leader]
        self.followers = [machine for machine in self.machines if machine is not self.leader]

    def start(self, machines):
        for machine in machines:
            machine.start()
        self.stage.loop.run_until_complete(asyncio.sleep(SLOW))

    def ask(self, machine, command):
        asking = self.stage.loop.create_task(machine.host.ask(command, seconds=ELECTION), context=machine.context)
        replies = self.stage.loop.run_until_complete(asking)
        self.stage.check()
        assert replies, "the cluster has not answered"
        assert replies[0].status is Status.APPLIED
        return replies[0]


@contextmanager
def running(nodes):
    with virtual_time(lambda name: VirtualDisk(Random(0), SYNC)) as (loop, clock):
        yield Cluster(Stage(0, loop, clock, nodes, live=lambda process: None, faults=()))


def cut_power(machines):
    for machine in machines:
        machine.disk.drop_unfinished()
        machine.crash()


@pytest.mark.parametrize("nodes", [1, 3])
def test_acknowledged_write_survives_a_power_cut(nodes):
    with running(nodes) as cluster:
        for machine in cluster.machines:
            machine.disk.least = SLOW
        cluster.ask(cluster.leader, Write("balance", 2))
        cut_power(cluster.machines)
        cluster.start(cluster.machines)
        assert cluster.ask(cluster.leader, Read("balance")).data == 2


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_acknowledged_write_survives_the_loss_of_the_minority_that_stores_it_first(nodes, role):
    with running(nodes) as cluster:
        machines = [cluster.leader, *cluster.followers]
        if role == "follower":
            machines.reverse()
        survivors = machines[nodes // 2 :]
        for machine in survivors:
            machine.disk.least = SLOW
        cluster.ask(cluster.leader, Write("balance", 2))
        cut_power(machines)  # also of the survivors, so that a copy in memory does not count
        cluster.start(survivors)
        assert cluster.ask(survivors[0], Read("balance")).data == 2

"""Runs a test on a cluster of simulated hosts."""

import asyncio
from functools import wraps
from random import Random

from dref_django.backends.raft.core.ready import Role
from dref_django.core.commands import Add, Write

from .rehearsal.stage import SYNC, Stage
from .rehearsal.storage import VirtualDisk
from .rehearsal.timeline import EPOCH, RATE, virtual_time

SECOND = 1_000_000
HOUR, DAY = 3600, 86400
TIMEOUT = 5.0
"""The backend's default."""


class Hosts:
    """Machines whose monotonic clocks run right, and whose processes do only what a test asks."""

    def __init__(self, loop, clock, nodes):
        self.now = loop.time
        self.stage = Stage(0, loop, clock, nodes, lambda process: None, ())
        self.all = list(self.stage.machines.values())
        for machine in self.all:
            machine.context.run(RATE.set, 1.0)

    async def start(self):
        self.stage.start()
        await asyncio.sleep(5)
        for machine in self.all:
            assert await ask(machine, Add("sessions", 1))

    @property
    def leader(self):
        leaders = [each for each in self.all if each.node and each.node.driver.role is Role.LEADER]
        return max(leaders, key=lambda each: each.node.driver.term)

    @property
    def followers(self):
        return [machine for machine in self.all if machine is not self.leader]

    @property
    def term(self):
        return max(machine.node.driver.raft.term for machine in self.all if machine.node)

    async def lead(self, machine):
        if machine is not self.leader:
            self.leader.node.driver.transfer(machine.name)
        await asyncio.sleep(0.5)
        assert machine is self.leader

    async def time_error(self):
        """Seconds by which the cluster's time is ahead."""
        written = await ask(self.leader, Write("time", 0))
        return written.version / SECOND - EPOCH - self.now()


def rehearsed(test):
    """Runs a coroutine function in virtual time. Its parameter `hosts`, a number, becomes that many `Hosts`."""

    @wraps(test)
    def run(self, hosts, **others):
        with virtual_time(lambda name: VirtualDisk(Random(0), SYNC)) as (loop, clock):
            hosts = Hosts(loop, clock, hosts)
            loop.run_until_complete(test(self, hosts, **others))
            hosts.stage.check()

    return run


async def ask(machine, command, seconds=TIMEOUT):
    replies = await machine.client.ask(command, seconds=seconds)
    return replies and replies[0]

"""Keeps the majority for running requests when several nodes stop at the same time, as after `docker compose stop`.

A stopping node asks every other node whether it is stopping too. It marks itself as stopping before it asks, so of two
nodes that stop together, at least one learns of the other.

    [number, STOPPING, is in use]  ->  [number, DONE, [is stopping, is in use]]
"""

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import Final, NamedTuple

import msgpack

from dref_django.backends.raft.cluster.network import Network
from dref_django.backends.raft.core.membership import quorum
from dref_django.backends.raft.requests import Answer, Ask, Question

from .driver import Driver
from .relay import Relay

STAY_TIMEOUT: Final = 4.0
"""Seconds after the start of its shutdown for which a node may keep running for the others."""
ANSWER_WAIT: Final = 0.25
"""Seconds for which a node waits for the first answer of another one."""
RETURN_WAIT: Final = 1.0
"""Seconds that the clients of a stopped node get to start it again, or to connect to another one."""
ASK_EVERY: Final = 0.05


class _Report(NamedTuple):
    is_stopping: bool
    is_in_use: bool
    received_at: float


class JointStop:
    """Delays this node's exit while that would take the majority away from running code. Runs on the node's loop."""

    def __init__(self, driver: Driver, network: Network, relay: Relay) -> None:
        self.is_in_use: Callable[[], bool] = lambda: False
        """Returns whether a process that runs requests or tasks relies on this node."""
        self.is_stopping = False
        self._driver = driver
        self._network = network
        self._relay = relay
        self._loop = asyncio.get_running_loop()
        self._reports: dict[str, _Report] = {}
        self._answered: set[str] = set()
        """The nodes that have answered since this one began to stop. Another node's report may be of its last run."""
        self._has_news = asyncio.Event()

    def answer(self, node: str, is_in_use: bool) -> bytes:
        """Records that `node` is stopping, and returns this node's state for it."""
        self._reports = self._recent_reports()
        self._reports[node] = _Report(True, is_in_use, self._loop.time())
        packed: bytes = msgpack.packb((self.is_stopping, self.is_in_use()))
        return packed

    async def wait(self, began: float) -> None:
        """Returns when this node may exit, and at the latest `STAY_TIMEOUT` after the loop's time `began`."""
        answers_due = self._loop.time() + ANSWER_WAIT
        while self._loop.time() < began + STAY_TIMEOUT:
            question = Question(Ask.STOPPING, (self.is_in_use(),))
            for node in self._network.versions():
                self._relay.ask(node, question, partial(self._receive, node))
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(ASK_EVERY):
                    while self._must_stay(answers_due):
                        self._has_news.clear()
                        await self._has_news.wait()
                    return

    def _receive(self, node: str, answer: Answer, body: bytes) -> None:
        if answer is Answer.LOST:
            return
        is_stopping = is_in_use = False  # if the node cannot answer
        if answer is Answer.DONE:
            is_stopping, is_in_use, *_ = msgpack.unpackb(body)
        self._reports[node] = _Report(is_stopping, is_in_use, self._loop.time())
        self._answered.add(node)
        self._has_news.set()

    def _must_stay(self, answers_due: float) -> bool:
        status = self._driver.raft.status()
        voters = status.members.voters
        connected = set(self._network.versions())
        if not connected or (status.node_id not in voters and not self.is_in_use()):
            return False

        reports = self._recent_reports()
        staying = {node for node in connected & self._answered & reports.keys() if not reports[node].is_stopping}
        if len(staying & voters) >= quorum(voters):
            return False
        if connected - self._answered and self._loop.time() < answers_due:
            return True

        in_use = {node for node, report in reports.items() if report.is_in_use}
        can_serve = len((connected | in_use | {status.node_id}) & voters) >= quorum(voters)
        return can_serve and (bool(in_use) or self.is_in_use())

    def _recent_reports(self) -> dict[str, _Report]:
        oldest = self._loop.time() - RETURN_WAIT
        return {node: report for node, report in self._reports.items() if report.received_at > oldest}

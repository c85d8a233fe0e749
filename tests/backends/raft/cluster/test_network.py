"""How nodes without a state find and hear each other, over real connections."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.cluster import survey
from dref_django.backends.raft.cluster.network import ROUND, Network
from dref_django.backends.raft.core.messages import Members
from dref_django.backends.raft.disk.disk_thread import Disk
from dref_django.backends.raft.disk.storage import Storage
from dref_django.backends.raft.options import read_options
from dref_django.backends.raft.transport import dial
from dref_django.core.commands import Read, Splice, Write
from tests.backends.raft.one_process import Nodes
from tests.support.listening import until
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.servers import free_port

SIZE = 100_000
CHANGES = 20


class Newcomer:
    """A node that is to found a cluster of three."""

    def __init__(self, name: str, ports: list[int], directory: Path) -> None:
        options = {"NODES": [f"127.0.0.1:{port}" for port in ports], "PORT": ports["abc".index(name)]}
        params = Params(options={**options, "DATA_DIR": str(directory), "BOOTSTRAP_EXPECT": 3})
        self.network = Network(read_options(params, {}), name)
        self.storage = Storage.open(directory / name, "dref", name)
        self.disk = Disk("test-disk")
        self.reports: list[str] = []
        self.told = 0
        send = self.network.send

        def counted(node: str, frame: bytes) -> bool:
            self.told += 1
            return send(node, frame)

        self.network.send = counted  # type: ignore[method-assign]

    async def found(self) -> frozenset[str]:
        await self.network.open()
        await self.network.look_around()
        self.network.begin()
        return (await self.network.found(self.storage, self.disk, self.reports.append)).voters

    async def close(self) -> None:
        await self.network.close()
        self.disk.close()
        self.storage.close()


@pytest.fixture
async def newcomers(tmp_path: Path) -> AsyncIterator[dict[str, Newcomer]]:
    ports = [free_port() for _ in "abc"]
    made = {name: Newcomer(name, ports, tmp_path) for name in "abc"}
    yield made
    for newcomer in made.values():
        await newcomer.close()


@pytest.mark.trial
async def test_nodes_that_wait_for_another_one_do_not_talk_all_the_time(newcomers: dict[str, Newcomer]) -> None:
    """Each would answer the other's news at once, as fast as the machine can, until the third one comes."""
    a, b, c = newcomers.values()
    founding = [asyncio.ensure_future(each.found()) for each in (a, b)]
    async with asyncio.timeout(PATIENCE):
        await until(lambda: all("for 1 more" in "".join(each.reports[-1:]) for each in (a, b)))
        before, began = a.told + b.told, asyncio.get_running_loop().time()
        await until(lambda: a.told + b.told >= before + 40)
        # Two nodes, each with at most two others to tell, once in a round.
        assert asyncio.get_running_loop().time() - began > 40 / 4 * ROUND / 2
        founding.append(asyncio.ensure_future(c.found()))
        assert await asyncio.gather(*founding) == [frozenset("abc")] * 3


async def test_connected_nodes_part_when_they_learn_different_cluster_ids(newcomers: dict[str, Newcomer]) -> None:
    a, b = newcomers["a"].network, newcomers["b"].network
    async with asyncio.timeout(PATIENCE):
        for network in (a, b):
            await network.open()
            network.begin()
        await until(lambda: bool(a.versions() and b.versions()))
        a.applied, b.applied = lambda: (Members(), "one"), lambda: (Members(), "another")
        a.refresh()
        b.refresh()
        await until(lambda: bool(a.concerns() and b.concerns() and not a.versions() and not b.versions()))


def test_changing_a_part_of_a_large_value_sends_the_part(tmp_path: Path) -> None:
    with Nodes(tmp_path, {}, {}, {}).start_all() as nodes:
        backend = nodes.backends[nodes.numbers()[nodes.status()["node"]]]
        (written,) = backend.execute([Write("big", bytes(SIZE))])
        before = sum(status["sent_bytes"] for status in nodes.statuses().values())
        for number in range(CHANGES):
            (written,) = backend.execute([Write("big", Splice(number, number + 1, b"x"), written.version)])
        after = sum(status["sent_bytes"] for status in nodes.statuses().values())
        assert after - before < CHANGES * SIZE / 20, "far less than the value, and much was said meanwhile"


def test_a_silent_address_does_not_keep_a_node_with_data_from_starting(tmp_path, monkeypatch):
    options = {"DATA_DIR": str(tmp_path)}
    with closing(RaftBackend(Params(timeout=PATIENCE, options=options))) as alone:
        alone.execute([Write("n", 1)])
    monkeypatch.setattr(survey, "dial", partial(dial, timeout=FOR_EVER))
    with socket.create_server(("127.0.0.1", 0)) as silent:
        options |= {"NODES": [f"127.0.0.1:{silent.getsockname()[1]}"], "PORT": free_port()}
        with closing(RaftBackend(Params(timeout=PATIENCE, options=options))) as member:
            assert member.execute([Read("n")])[0].data == 1

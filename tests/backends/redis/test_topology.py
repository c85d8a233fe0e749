"""Which node has which slot, as a cluster's nodes tell it."""

import socket
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import pytest
import redis

from dref_django.backends.base import Params
from dref_django.backends.redis.options import read_options
from dref_django.backends.redis.resp import pack
from dref_django.backends.redis.topology import Topology, parse_slots
from dref_django.backends.retry import NotSent
from dref_django.exceptions import DRefError
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import GivenServer, HasUrl, RedisCluster

ASKED = ("asked", 1)


def slots(*parts: tuple[int, int, int]) -> bytes:
    """The answer to CLUSTER SLOTS: from slot, to slot, port of the owner."""
    lines = [b"*%d\r\n" % len(parts)]
    for first, last, port in parts:
        lines.append(b"*3\r\n:%d\r\n:%d\r\n*3\r\n$9\r\n127.0.0.1\r\n:%d\r\n$2\r\nid\r\n" % (first, last, port))
    return b"".join(lines)


def whole_map(port: int) -> bytes:
    return slots((0, RedisCluster.SLOTS - 1, port))


class Node:
    """Answers `answer`; without one it hangs."""

    def __init__(self, answer: bytes) -> None:
        self.answer = answer
        self.asked: list[bytes] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self.url = f"redis://127.0.0.1:{self.port}"
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            with connection:
                while request := connection.recv(1000):
                    connection.sendall(b"+PONG\r\n" * request.count(b"PING"))
                    if b"SLOTS" in request:
                        self.asked.append(request)
                        connection.sendall(self.answer)

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()
        self._thread.join()


@pytest.fixture
def node() -> Iterator[Callable[[bytes], Node]]:
    with ExitStack() as stack:
        yield lambda answer: stack.enter_context(closing(Node(answer)))


def topology_of(place: HasUrl, timeout: float = PATIENCE) -> Topology:
    options = {"URL": place.url, "CLUSTER": True}
    return Topology(read_options(Params(options=options)).server, timeout)


def test_answer_is_read() -> None:
    answer: list[Any] = [
        [0, 1, [b"one", 7, b"id", []], [b"replica", 8, b"id", []]],
        [2, 2, [b"", 9, b"id"]],
        [3, 3, [None, 10, b"id"]],
        [4, 4, [b"?", 11, b"id"], [b"replica", 12, b"id"]],
        [5, 5],
    ]
    owners, known = parse_slots(answer, ASKED)
    assert owners == {0: ("one", 7), 1: ("one", 7), 2: ("asked", 9), 3: ("asked", 10)}
    assert known == {("one", 7), ("replica", 8), ("asked", 9), ("asked", 10), ("replica", 12)}


def test_fullest_answer_counts_whoever_is_asked_first(node: Callable[[bytes], Node]) -> None:
    whole = node(b"")
    whole.answer = whole_map(whole.port)
    part = node(slots((0, 5, whole.port)))
    topology = topology_of(part)
    topology.load()
    with pytest.raises(NotSent, match="no node has slot 12182"):
        topology.owner(12182)
    for _ in range(10):  # asked in any order
        topology.is_stale = True
        topology.load()
        assert topology.owner(12182) == ("127.0.0.1", whole.port)
    assert topology.primaries() == [("127.0.0.1", whole.port)]


def test_map_is_asked_for_only_when_it_may_be_wrong(node: Callable[[bytes], Node]) -> None:
    only = node(whole_map(1))
    topology = topology_of(only)
    for _ in range(3):
        topology.load()
    assert only.asked == [pack(b"CLUSTER", b"SLOTS")]


@pytest.mark.trial
def test_node_that_hangs_leaves_time_for_the_others(node: Callable[[bytes], Node]) -> None:
    hanging = node(b"")
    well = node(whole_map(hanging.port))
    topology = topology_of(well, timeout=8)
    topology.load()
    while not hanging.asked:  # the order is random
        topology.is_stale = True
        topology.load()


def test_nobody_answers(node: Callable[[bytes], Node]) -> None:
    hanging = node(b"")
    topology = topology_of(hanging, timeout=0.4)
    with pytest.raises(NotSent, match=f"127.0.0.1:{hanging.port}/0: no node returned the slot map"):
        topology.load()
    assert topology.is_stale


def test_server_that_is_no_cluster_says_so(redis_server: HasUrl) -> None:
    with pytest.raises(DRefError, match="cluster support disabled"):
        topology_of(redis_server).load()


def test_real_cluster_tells_all_and_keeps_no_connection(redis_cluster: RedisCluster) -> None:
    ports = [node.port for node in redis_cluster.nodes]
    topology = topology_of(redis_cluster)
    with redis.Redis(port=ports[0], decode_responses=True) as client:
        before = client.info("clients")["connected_clients"]
        topology.load()
        wait_until(
            lambda: client.info("clients")["connected_clients"] <= before, "the connection to be closed", PATIENCE
        )
    assert {port for _, port in topology.primaries()} == set(ports)
    assert {topology.owner(slot)[1] for slot in range(RedisCluster.SLOTS)} == set(ports)


@pytest.fixture
def silent(redis_cluster):
    """A silent proxy before a real node, and a function that loads the map through it in a thread."""
    with ThreadPoolExecutor(8) as threads, TcpProxy("127.0.0.1", redis_cluster.port) as proxy:
        topology = topology_of(GivenServer(proxy.through(redis_cluster.url)), timeout=FOR_EVER)

        def load(seconds):
            return threads.submit(topology.load, time.monotonic() + seconds)

        proxy.blackhole()
        yield proxy, load


def test_load_ends_at_its_callers_deadline(silent):
    _, load = silent
    assert isinstance(load(0.05).exception(PATIENCE), NotSent)


def test_wait_for_another_load_ends_at_the_waiters_deadline(silent):
    proxy, load = silent
    first = load(FOR_EVER)
    wait_until(lambda: proxy.robbed, "the first load", PATIENCE)
    assert isinstance(load(0.05).exception(PATIENCE), NotSent)
    assert not first.done()
    assert proxy.accepted == 1


def test_waiters_take_over_from_a_load_that_fails(silent):
    proxy, load = silent
    first = load(FOR_EVER)
    wait_until(lambda: proxy.robbed, "the first load", PATIENCE)
    waiters = [load(FOR_EVER) for _ in range(5)]
    proxy.heal()
    assert isinstance(first.exception(PATIENCE), NotSent)
    assert [each.exception(PATIENCE) for each in waiters] == [None] * 5


def test_nobody_waits_for_a_load_with_a_short_time_limit(silent):
    proxy, load = silent
    short = load(FOR_EVER / 10)
    wait_until(lambda: proxy.robbed, "the first load", PATIENCE)
    proxy.blackhole(requests=False, replies=False)
    load(FOR_EVER).result(PATIENCE)
    assert not short.done()


def test_callers_with_short_time_limits_share_a_load(silent):
    proxy, load = silent
    load(FOR_EVER / 10)
    wait_until(lambda: proxy.robbed, "the first load", PATIENCE)
    assert isinstance(load(0.2).exception(PATIENCE), NotSent)
    assert proxy.accepted == 1


def test_load_that_runs_out_of_time_keeps_the_fuller_map(node):
    hanging = node(b"")
    seed = node(whole_map(hanging.port))
    topology = topology_of(seed)
    topology.load()
    seed.answer = slots((0, 5, seed.port))
    topology.failed.add(("127.0.0.1", hanging.port))  # so that it is asked last
    with pytest.raises(NotSent):
        topology.reload(time.monotonic() + 0.3)
    assert topology.primaries() == [("127.0.0.1", hanging.port)]

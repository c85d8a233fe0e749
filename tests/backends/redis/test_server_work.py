"""Expiring values, batches and scans make the server do no work twice."""

from contextlib import closing

import pytest
import redis

from dref_django.backends import Params
from dref_django.backends.redis.backend import RedisBackend
from dref_django.core.commands import KEEP, Add, AddWithin, Delete, Read, Scan, Write
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.servers import RedisServer


@pytest.fixture
def server():
    """Its statistics count only this test's commands."""
    with RedisServer(appendonly=False) as server:
        yield server


@pytest.fixture
def backend(server):
    with closing(RedisBackend(Params(timeout=PATIENCE, options={"URL": server.url}))) as backend:
        yield backend


def statistics_of(command, backend, server):
    return statistics_of_batch([command], backend, server)


def statistics_of_batch(commands, backend, server):
    with redis.Redis.from_url(server.url) as client:
        client.config_resetstat()
        backend.execute(commands)
        return client.info("all")


@pytest.mark.parametrize("command", [Read("n"), Add("n", 1), Write("n", 7, ttl=KEEP)], ids=["read", "add", "write"])
@pytest.mark.parametrize("ttl", [None, int(FOR_EVER * 1e6)])
def test_value_is_looked_up_once(backend, server, command, ttl):
    backend.execute([Write("n", 1, ttl=ttl)])
    assert statistics_of(command, backend, server)["cmdstat_hmget"]["calls"] == 1


@pytest.mark.parametrize(("ttl", "expiring"), [(None, False), (FOR_EVER, False), (FOR_EVER, True)])
def test_bounded_add_takes_the_fast_path(backend, server, ttl, expiring):
    backend.execute([Write("n", 1, ttl=ttl and int(ttl * 1e6))])
    add = AddWithin("n", 1, floor=2, ceiling=2, expiring=expiring)
    statistics = statistics_of(add, backend, server)
    assert statistics["cmdstat_hmget"]["calls"] == statistics["cmdstat_hset"]["calls"] == 1
    assert "cmdstat_hincrby" not in statistics


@pytest.mark.parametrize("make", [Read, Delete, lambda name: Write(name, 7)], ids=["read", "delete", "write"])
def test_batch_of_new_names_is_looked_up_at_once(backend, server, make):
    backend.execute([Read("connected")])
    assert "cmdstat_hmget" not in statistics_of_batch([make(f"n{number}") for number in range(100)], backend, server)


def test_plain_reads_send_each_name_once(backend, server):
    reads = [Read(f"{number:0200}") for number in range(100)]
    backend.execute(reads)
    assert statistics_of_batch(reads, backend, server)["total_net_input_bytes"] < 1.5 * 200 * len(reads)


def test_batch_stops_sampling_an_index_whose_names_all_exist(backend, server):
    writes = [Write(f"n{number}", 7) for number in range(200)]
    assert statistics_of_batch(writes, backend, server)["cmdstat_zrandmember"]["calls"] < 20


def test_batch_goes_on_sampling_an_index_whose_names_are_gone(backend, server):
    backend.execute([Write(f"old{number}", 7) for number in range(1000)])
    with redis.Redis.from_url(server.url) as client:
        client.delete(*(backend.keys.entry(f"old{number}") for number in range(1000)))
    writes = [Write(f"new{number}", 7) for number in range(200)]
    assert statistics_of_batch(writes, backend, server)["cmdstat_zrem"]["calls"] > 200


def test_scan_looks_small_values_up_once(backend, server):
    backend.execute([Write("a", 1), Write("b", bytes(256))])
    assert statistics_of(Scan(values=True), backend, server)["cmdstat_hmget"]["calls"] == 2


def test_scan_sends_documents_once(backend, server):
    sizes = [900] * 99 + [2000]
    backend.execute([Write(f"n{number}", bytes(size)) for number, size in enumerate(sizes)])
    sent = statistics_of(Scan(values=True, limit=200), backend, server)["total_net_output_bytes"]
    assert sum(sizes) < sent < 1.3 * sum(sizes)


def test_scan_of_names_sends_no_values(backend, server):
    backend.execute([Write("n", bytes(100_000))])
    assert statistics_of(Scan(), backend, server)["total_net_output_bytes"] < 50_000

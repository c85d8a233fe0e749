"""Faults during which a process keeps running, and what it observes meanwhile."""

import os
import tempfile
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import django
import redis

from dref_django import Counter, watch
from dref_django.backends.base import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.redis import RedisBackend
from dref_django.core import freezes
from dref_django.core.commands import Write
from dref_django.streams.rereads import Rereads
from tests.backends.raft.clusters import Cluster
from tests.support.kinds import installed
from tests.support.servers import RedisCluster, RedisServer


def on_redis(url):
    return installed(RedisBackend(Params(options={"URL": url})))


@contextmanager
def dead_shard():
    with RedisCluster(extra=("--cluster-require-full-coverage", "no")) as cluster, on_redis(cluster.url):
        yield cluster.nodes[1].kill


@contextmanager
def election():
    """This process is one of three Raft hosts, and their leader freezes."""
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder), bare=True) as cluster:
        leader = cluster.start(0)
        cluster.start(1)
        with installed(RaftBackend(Params(key_prefix=cluster.prefix, options=cluster.options(2)))) as backend:
            backend.attach()
            while not cluster.has_caught_up(3):
                time.sleep(0.1)
            cluster.lead(0)
            yield leader.freeze
            assert cluster.leader() != 0
            leader.thaw()


@contextmanager
def replaced_store():
    with RedisServer(appendonly=False) as server, on_redis(server.url):

        def replace():
            server.kill()
            server.start()

        yield replace


@contextmanager
def many_names():
    """All 100,000 watched names are read at each heartbeat, and after the listener was cut off."""
    with RedisServer(appendonly=False) as server, on_redis(server.url) as backend:
        for start in range(0, 100_000, 100):
            backend.execute([Write(f"many.{number}", 1) for number in range(start, start + 100)])
        with redis.Redis.from_url(server.url) as client, watch("many.*"):
            yield partial(client.client_kill_filter, _type="pubsub")


@contextmanager
def busy_worker(url):
    with on_redis(url):
        yield lambda: None


def observe(scenario, seconds, pause=0.001):
    """Peeks during a scenario. Returns the number of freezes, the number of waits, and the longest round of calls."""
    os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
    django.setup()
    reads = []
    read = Rereads.read
    Rereads.read = lambda self, name: reads.append(name) or read(self, name)
    frozen, longest, was_running = 0, 0.0, True
    with scenario() as begin_fault:
        counters = [Counter(f"n{number}") for number in range(50)]
        for counter in counters:
            counter.set(1)
            counter.peek()
        begin_fault()
        end = time.monotonic() + seconds
        while (began := time.monotonic()) < end:
            for counter in counters:
                counter.peek()
                str(counter)
            longest = max(longest, time.monotonic() - began)
            is_running = freezes.detector.is_running()
            frozen += was_running and not is_running
            was_running = is_running
            if pause:
                time.sleep(pause)
    return frozen, len(reads), longest

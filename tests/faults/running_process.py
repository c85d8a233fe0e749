"""Shows that faults and load don't make a running process count as frozen: `python -m tests.faults.running_process`.

It needs real time and a machine that is otherwise idle, so it is not a test. It exits with 1 if a process counted as
frozen, or if a `peek()` waited for the backend.
"""

import argparse
import multiprocessing
import os
import sys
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

SPAWN = multiprocessing.get_context("spawn")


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


def report(label, arguments):
    """Runs one process for each set of arguments. Returns whether all of them kept running."""
    with SPAWN.Pool(len(arguments)) as pool:
        frozen, reads, longest = zip(*pool.starmap(observe, arguments, chunksize=1), strict=True)
        pool.close()
        pool.join()
    print(f"{label}: {sum(frozen)} freezes, {sum(reads)} waits, at most {max(longest) * 1000:.0f} ms for 100 calls")
    return not any(frozen + reads)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=45)
    parser.add_argument("--workers", type=int, default=32)
    given = parser.parse_args()
    faults = (dead_shard, election, replaced_store, many_names)
    results = [report(fault.__name__, [(fault, given.seconds)]) for fault in faults]
    with RedisServer(appendonly=False) as server:
        worker = (partial(busy_worker, server.url), given.seconds, 0)
        results.append(report(f"{given.workers} busy workers", [worker] * given.workers))
    sys.exit(not all(results))


if __name__ == "__main__":
    main()

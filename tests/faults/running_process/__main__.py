"""Shows that faults and load don't make a running process count as frozen: `python -m tests.faults.running_process`.

It needs real time and a machine that is otherwise idle, so it is not a test. It exits with 1 if a process counted as
frozen, or if a `peek()` waited for the backend.
"""

import argparse
import multiprocessing
import sys
from functools import partial

from tests.support.servers import RedisServer

from .scenarios import busy_worker, dead_shard, election, many_names, observe, replaced_store

SPAWN = multiprocessing.get_context("spawn")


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


main()

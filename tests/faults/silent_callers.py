"""The process that `test_silent_servers.py` starts. It makes one kind of call, and reports what outlasts TIMEOUT."""

import asyncio
import threading
import time
from contextlib import suppress
from functools import partial

import django
from django.db import connections

from dref_django import Counter, DRef
from dref_django.exceptions import OutcomeUnknown, Unavailable
from dref_django.monitoring import health
from tests.support.children import orders, say

TIMEOUT = 3.0
TICK = 0.01
TICKS = round(1.6 * TIMEOUT / TICK)
"""How long a call may take. Ticks get longer on a busy machine, and a frozen process counts none."""
CROWD = 12
PERMANENT = {
    "MainThread",
    "dref-background",
    "dref-identity",
    "dref-postgres",
    "dref-raft",
    "dref-redis-keep-alive",
    "dref-renewal",
}
"""The threads of which a process has one, whatever its calls do."""
FAILURES = (Unavailable, OutcomeUnknown)


def succeeds(call):
    with suppress(*FAILURES):
        call()
        return True
    return False


async def asucceeds(call):
    with suppress(*FAILURES):
        await call()
        return True
    return False


def increment():
    return succeeds(Counter("orders").increment)


def read():
    return succeeds(Counter("orders").get)


def write():
    return succeeds(partial(DRef("price", 0).set, 10))


def many_tasks():
    """Returns whether any task's call has succeeded."""
    calls = [Counter("orders").aincrement, Counter("orders").aget, partial(DRef("price", 0).aset, 10)]

    async def gather():
        return await asyncio.gather(*map(asucceeds, calls * (CROWD // 3)))

    return any(runner.run(gather()))


def check_health():
    return health.check(timeout=TIMEOUT).state is not health.State.DOWN


runner = asyncio.Runner()
"""One event loop for all rounds, so that its connections are open when the servers fall silent."""
CALLERS = {
    "first call": [increment],
    "later call": [increment],
    "twelve threads": [increment, read, write] * (CROWD // 3),
    "async": [many_tasks],
    "health check": [check_health],
}


def start(calls):
    """Starts a thread for each call. Returns the threads, and the list to which they add their results."""
    results = []

    def run(call):
        results.append(call())

    threads = [threading.Thread(target=run, args=[call], daemon=True) for call in calls]
    for thread in threads:
        thread.start()
    return threads, results


def overdue(threads):
    """Waits for the threads to end, and returns the names of those that outlast the time limit."""
    for _ in range(TICKS):
        if not any(thread.is_alive() for thread in threads):
            break
        time.sleep(TICK)
    return [thread.name for thread in threads if thread.is_alive()]


def call_until_all_succeed(calls):
    results = []
    while results != [True] * len(calls):
        threads, results = start(calls)
        for thread in threads:
            thread.join()


def call_in_vain(calls):
    """Calls silent servers, and returns "ok" or what went wrong."""
    for attempt in ("first", "second"):  # the second one finds the connections closed, and looks for the servers again
        threads, results = start(calls)
        if late := overdue(threads):
            return f"{len(late)} calls were late at the {attempt} attempt"
        if results != [False] * len(calls):
            return f"the results of the {attempt} attempt were {results}"
    if left := overdue([thread for thread in threading.enumerate() if thread.name not in PERMANENT]):
        return f"threads still wait: {left}"
    return "ok"


def main(caller, database):
    django.setup()
    connections.settings["pg"].update(database)
    calls = CALLERS[caller]
    if caller != "first call":
        call_until_all_succeed(calls)
    say("ready")
    next(orders())
    say("ended", call_in_vain(calls))
    next(orders())
    call_until_all_succeed(calls)
    say("works")
    runner.close()

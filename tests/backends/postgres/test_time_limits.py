"""Time limits of task queues raise an exception at any bytecode: a lock that another process holds stays its own."""

import pytest

from dref_django import backends, lock
from dref_django.backends.postgres import PostgresBackend
from tests.support.children import Child
from tests.support.effort import repeats
from tests.support.patience import FOR_EVER, PATIENCE

pytestmark = pytest.mark.trial

LIMITS = repeats(300)

BY_SIGNAL = """
import signal
def limit(seconds):
    signal.setitimer(signal.ITIMER_REAL, seconds)
def strike(*_):
    raise TimeLimit
signal.signal(signal.SIGALRM, strike)
"""  # as Celery's soft_time_limit and RQ's job timeout

FROM_ANOTHER_THREAD = """
import ctypes, queue
worker, mutex, number, wanted = threading.get_ident(), threading.Lock(), 0, queue.SimpleQueue()
def limit(seconds):
    global number
    with mutex:
        number += 1
    if seconds:
        wanted.put((number, seconds))
def strike():
    while True:
        this, seconds = wanted.get()
        time.sleep(seconds)
        with mutex:
            if this == number:
                ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(worker), ctypes.py_object(TimeLimit))
threading.Thread(target=strike, daemon=True).start()
"""  # as Dramatiq's TimeLimit

WORKER = """
import random, threading, time
class TimeLimit(Exception):
    pass
{limiter}
def job():
    for number in range(1000):
        with lock(f"row:{{number % 5}}", ttl=2, timeout=0.1):
            pass
def limited(seconds):
    try:
        limit(seconds)
        job()
    finally:
        limit(0)
with lock("first"):
    pass  # starts our threads
chance, struck = random.Random(7), 0
while struck < {limits}:
    try:
        try:
            limited(chance.uniform(0.0005, 0.01))
        except TimeLimit:
            struck += 1
        except DRefError:
            pass  # a lock that an earlier job was torn out of runs out by itself
        finally:
            limit(0)
    except TimeLimit:
        struck += 1
    try:
        with lock("critical", timeout=0) as held:
            say("granted", struck, held.token)
    except LockTimeout:
        pass
say("done", struck)
"""


@pytest.mark.parametrize("limiter", [BY_SIGNAL, FROM_ANOTHER_THREAD], ids=["signal", "another thread"])
def test_lock_of_another_process_is_never_granted_to_a_worker_that_is_struck(
    backend: PostgresBackend, limiter: str
) -> None:
    backends.install("holder", backend)
    try:
        with (
            lock("critical", ttl=FOR_EVER, using="holder") as held,
            Child(WORKER.format(limiter=limiter, limits=LIMITS), backend) as worker,
        ):
            assert worker.hears_all("done", 5 * PATIENCE) == [["done", LIMITS]]
            held.check()
    finally:
        backends.install("holder", None)

"""One process of the trial. It holds a lock of its own until it ends; a worker also writes all the time."""

import fcntl
import multiprocessing
import os
import sqlite3
import threading
import traceback
from contextlib import closing, suppress
from pathlib import Path

from dref_django import Counter, DRef, LockTimeout, lock
from dref_django.backends import get_backend
from dref_django.locks.inspection import lock_info
from tests.support.children import orders, say
from tests.support.patience import FOR_EVER, PATIENCE

FOLDER = Path(os.environ["DREF_TEST_FOLDER"])
FORKS = 5


def record(journal, line):
    with (FOLDER / journal).open("a") as file:
        file.write(f"{line}\n")


def count():
    record("counts", Counter("total").increment())


def write_page():
    DRef("page", b"").set(os.urandom(50_000))  # keeps the node's disk thread in SQLite


def take_turn():
    with suppress(LockTimeout), lock("turn", ttl=PATIENCE, timeout=0.2), (FOLDER / "turn").open("w") as file:
        fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)  # raises if another process is in the lock too
        count()


def repeat(action, stopping):
    try:
        while not stopping.wait(0.01):
            action()
    except Exception:
        record("failures", traceback.format_exc())


def in_child():
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("SELECT 1")
    count()


def fork():
    """Returns the exit code of a child, or None if it hangs."""
    child = multiprocessing.get_context("fork").Process(target=in_child)
    child.start()
    child.join(PATIENCE / 2)
    code = child.exitcode
    child.kill()
    return code


def can_take(name):
    with suppress(LockTimeout), lock(name, timeout=PATIENCE / 4):
        return True
    return False


def main(name, kind):
    held = lock(name, ttl=FOR_EVER).acquire()
    count()
    stopping = threading.Event()
    threads = []
    if kind == "worker":
        threads = [threading.Thread(target=repeat, args=(each, stopping)) for each in (count, write_page, take_turn)]
    for thread in threads:
        thread.start()
    for order in orders():
        match order.split():
            case ["check"]:  # only reads, so that an idle process stays idle
                info = lock_info(name)
                say("answer", bool(info and info.held and info.token == held.token), get_backend().attach().hosts)
            case ["fork"]:
                say("answer", *[fork() for _ in range(FORKS)])
            case ["take", other]:
                say("answer", can_take(other))
            case ["total"]:
                say("answer", Counter("total").get())
            case ["exit"]:
                break
    stopping.set()
    for thread in threads:
        thread.join()

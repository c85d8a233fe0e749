"""A fork waits for our threads that are inside SQLite, and they go on afterwards."""

import pytest

from tests.support.forked import run

PRELUDE = """
import asyncio, os, sqlite3, threading
from dref_django.backends.raft.disk.disk_thread import Disk
from dref_django.core.process import lifecycle, fork_delays

inside = threading.Event()
forking = threading.Event()
lifecycle.register(lifecycle.Stage.LIVE, before_fork=forking.set)
disk = Disk("disk", uses_sqlite=True)

def on_disk(function):
    async def call():
        return await disk.run(function)
    return asyncio.run(call())

def start_on_disk(function):
    threading.Thread(target=on_disk, args=[function], daemon=True).start()
    inside.wait()

def fork(in_child=lambda: None):
    if not (pid := os.fork()):
        in_child()
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0
"""


def succeeds(program):
    done = run(PRELUDE + program + "\nassert on_disk(lambda: 7) == 7")
    assert done.returncode == 0, done.stderr


def test_child_can_write_to_a_database_that_a_thread_was_writing(tmp_path):
    succeeds(f"""
fork_delays.LONGEST_WAIT = 60

def write(meanwhile=lambda: None):
    database = sqlite3.connect({str(tmp_path / "db")!r}, timeout=0, isolation_level=None)
    database.execute("BEGIN EXCLUSIVE")
    meanwhile()
    database.execute("COMMIT")
    database.close()

def until_the_fork():
    inside.set()
    forking.wait()

start_on_disk(lambda: write(until_the_fork))
fork(write)
""")


def test_fork_goes_ahead_while_a_disk_hangs():
    succeeds("""
fork_delays.LONGEST_WAIT = 0.05
forked = threading.Event()
start_on_disk(lambda: (inside.set(), forked.wait()))
fork()
forked.set()
""")


@pytest.mark.parametrize("begin", ["atomic().__enter__()", "set_autocommit(False)"])
def test_fork_does_not_wait_for_a_thread_that_waits_for_its_transaction(tmp_path, begin):
    succeeds(f"""
import django
from django.conf import settings
database = dict(ENGINE="django.db.backends.sqlite3", NAME={str(tmp_path / "db")!r}, OPTIONS=dict(timeout=3600))
settings.configure(DATABASES=dict(default=database))
django.setup()
from django.db import connection, transaction
fork_delays.LONGEST_WAIT = 3600
acquire, waits = fork_delays._acquire, []

def acquire_briefly(delays, seconds):
    waits.append(seconds)
    acquire(delays, min(seconds, 0.05))

fork_delays._acquire = acquire_briefly

def write():
    with fork_delays.delaying_forks(connection):
        inside.set()
        connection.cursor().execute("INSERT INTO sales VALUES (2)")

connection.cursor().execute("CREATE TABLE sales (amount)")
transaction.{begin}
connection.cursor().execute("INSERT INTO sales VALUES (1)")
threading.Thread(target=write).start()
inside.wait()
fork()
connection.close()
assert waits[0] == 0.05, waits  # a short query of that thread still ends before the fork
""")  # noqa: S608 - a program, not a query


def test_disk_goes_on_after_an_exception_has_skipped_the_end_of_a_fork():
    succeeds("""
fork_delays.LONGEST_WAIT = 0.05
fork_delays._pause()
""")


def test_hooks_that_wait_for_the_disk_run_before_it_is_paused():
    succeeds("""
fork_delays.LONGEST_WAIT = 3600
lifecycle.register(lifecycle.Stage.STREAMS, before_fork=lambda: on_disk(lambda: None))
fork()
""")


def test_disk_goes_on_while_a_fork_waits_for_another_thread():
    succeeds("""
fork_delays.LONGEST_WAIT = 3600
others = [fork_delays.ForkDelay() for _ in range(20)]

def use_sqlite():
    for other in others:
        other.__enter__()
    inside.set()
    forking.wait()
    for other in fork_delays._living():  # in the order in which the fork waits for them
        if other in others:
            for _ in range(5):
                on_disk(lambda: None)
            other.__exit__()

threading.Thread(target=use_sqlite).start()
inside.wait()
fork()
""")

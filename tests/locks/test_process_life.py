"""Locks over forks and at the end of the interpreter."""

import json
import os
import subprocess
import threading
from pathlib import Path

import pytest
from pytest_django.fixtures import Settings

from dref_django import DRef, LockLost, LockTimeout, backends, lock
from dref_django.backends import Backend
from dref_django.locks.inspection import break_lock, lock_info
from dref_django.locks.leases.renewal import renewer_of
from tests.locks.forking import in_child
from tests.locks.observing import is_free
from tests.support.children import Child
from tests.support.forked import run
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import HasUrl

SETUP = """
import asyncio, contextlib, os, sys, threading
os.environ["DJANGO_SETTINGS_MODULE"] = "tests.settings"
from django.conf import settings
import django
settings.DREF_BACKEND = SETTING
django.setup()
from dref_django import Unavailable, lock
"""


@pytest.mark.usefixtures("backend")
@pytest.mark.parametrize("kind", ["redis", "postgres"])
class TestFork:
    def test_child_has_not_the_parents_lock(self) -> None:
        with lock("a", ttl=FOR_EVER) as held:

            def child() -> None:
                assert held.lost
                assert held.lost.wait(0)
                assert held.remaining() == 0
                with pytest.raises(LockLost, match="forked"):
                    held.check()
                with pytest.raises(LockTimeout):
                    lock("a", timeout=0).acquire()

            assert in_child(child) == "ok"
            held.check()

    def test_child_that_leaves_the_block_or_releases_frees_nothing(self) -> None:
        guard = lock("a")
        with guard as held:

            def child() -> None:
                with pytest.raises(LockLost):
                    guard.release(held)
                with pytest.raises(LockLost):
                    guard.__exit__(None, None, None)
                held.release_soon()

            assert in_child(child) == "ok"
            held.check()
            found = lock_info("a")
            assert found is not None
            assert found.token == held.token
        assert is_free("a")

    @pytest.mark.usefixtures("frequent_renewals")
    def test_parents_lock_is_not_renewed_by_the_child(self) -> None:
        held = lock("a", ttl=FOR_EVER).acquire()

        def child() -> None:
            with lock("b", ttl=FOR_EVER) as own:  # its own renewal thread runs
                before = own.deadline()
                wait_until(lambda: own.deadline() > before, "a renewal", PATIENCE)
            assert renewer_of(backends.get_backend()).find(held.lease, held.owner) is None

        assert in_child(child) == "ok"
        held.check()

    def test_child_takes_locks_of_its_own(self) -> None:
        shared = lock("b", reentrant=True)
        with lock("a"), shared:

            def child() -> None:
                with lock("c", timeout=0) as held:
                    held.check()
                with pytest.raises(LockTimeout):  # the parent is in it, this process is not
                    shared.acquire(timeout=0)

            assert in_child(child) == "ok"

    @pytest.mark.usefixtures("frequent_renewals")
    def test_fork_while_threads_wait_and_renew(self) -> None:
        guard = lock("a", ttl=FOR_EVER)
        held = guard.acquire()
        waiting = threading.Thread(target=lambda: guard.release(guard.acquire()))
        waiting.start()
        for _ in range(5):
            assert in_child(lambda: lock("b", ttl=FOR_EVER).__enter__()) == "ok"
            held.check()
            # The child did not release; what it held is free when its lease is over or it is broken.
            break_lock("b")
        guard.release(held)
        waiting.join(PATIENCE)
        assert not waiting.is_alive()


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="reads in /proc whether all threads sleep")
def test_fork_in_c_that_runs_no_hook_of_python(redis_backend: Backend) -> None:
    """As uWSGI does it. In a process of its own: Python cannot go on in the child while other threads are at work."""
    program = """
import ctypes, os, signal, time
from pathlib import Path
election, room = Election("scheduler", ttl=3600), Presence("room", ttl=3600)
term, held = election.campaign(), lock("a", ttl=3600).acquire()
room.join("parent")

def other_threads():
    tasks = [task for task in Path("/proc/self/task").glob("*") if task.name != str(os.getpid())]
    lines = [line for task in tasks for line in (task / "status").read_text().splitlines()]
    return [line for line in lines if line.startswith(("State", "voluntary"))]

before = None  # all must sleep: a child hangs if another thread held one of the interpreter's locks at the fork
while (now := other_threads()) != before or "running" in str(now):
    before = now
    time.sleep(0.02)
if ctypes.PyDLL(None).fork():
    assert os.wait()[1] == 0
    say("parent", bool(held.lost), election.is_leader, room.leave("parent"))
    os._exit(0)
signal.alarm(60)
lost = bool(held.lost), not election.is_leader
from dref_django.locks import handle
handle.RENEWALS = 600
own = lock("b", ttl=60).acquire()
before = own.deadline()
while own.deadline() == before:  # until its own thread has renewed it
    time.sleep(0.01)
room.join("child")
say("child", *lost, list(room.list()))
os._exit(0)
"""
    with Child(program, redis_backend) as child:
        assert child.hears("child") == [True, True, ["child", "parent"]]
        assert child.hears("parent") == [False, True, True]


@pytest.mark.trial
@pytest.mark.parametrize("work", ["lock('a', ttl=3600)", "DRef('a', default=0).edit()", "kept()"])
def test_lease_of_a_daemon_thread_is_not_given_away_at_exit(served_backend: Backend, work: str) -> None:
    program = f"""
import contextlib, threading
from django.db import connection, transaction
from dref_django.core.process.lifecycle import end_process
connection.settings_dict["NAME"] = ":memory:"
entered = threading.Event()

@contextlib.contextmanager
def kept():
    with transaction.atomic():
        with lock("a", ttl=3600):
            pass
        yield

def work():
    with {work}:
        entered.set()
        threading.Event().wait()

idle = lock("idle", ttl=3600).acquire()
threading.Thread(target=work, daemon=True).start()
entered.wait()
from dref_django.locks.leases import renewal
renewal.CLOSE_TIMEOUT = {PATIENCE}
end_process()
say("later exit hooks run")
next(orders())
"""
    with Child(program, served_backend) as child:
        child.hears("later exit hooks run")
        assert is_free("idle")
        taking = DRef("a", default=0).edit(timeout=0) if "edit" in work else lock("a", timeout=0)
        with pytest.raises(LockTimeout), taking:
            pass


class TestInterpreterExit:
    @pytest.fixture
    def setting(self, redis_server: HasUrl) -> str:
        prefix = f"exit-{os.urandom(4).hex()}"
        return json.dumps({"BACKEND": "redis", "KEY_PREFIX": prefix, "OPTIONS": {"URL": redis_server.url}})

    def run(self, setting: str, program: str) -> subprocess.CompletedProcess[str]:
        return run(SETUP.replace("SETTING", repr(json.loads(setting))) + program)

    @pytest.mark.parametrize(
        "program",
        [
            pytest.param("held = lock('a', ttl=3600).acquire()", id="handle"),
            pytest.param("guard = lock('a', ttl=3600); guard.__enter__()", id="block never left"),
            pytest.param(
                "async def main():\n    return await lock('a', ttl=3600).aacquire()\nheld = asyncio.run(main())",
                id="async handle",
            ),
            pytest.param("held = lock('a', ttl=3600).acquire(); sys.exit(0)", id="sys.exit"),
            pytest.param(
                "import time\n"
                "from dref_django import backends\n"
                "from dref_django.locks.inspection import lock_info\n"
                "from dref_django.streams.hub import get_hub\n"
                "get_hub(backends.get_backend()).expect_wake('nobody/1').wait()\n"
                "held = lock('a', ttl=3600).acquire()\n"
                "def wait():\n"
                "    with contextlib.suppress(Unavailable):\n"  # what it hears at the end
                "        lock('a', ttl=3600).acquire()\n"
                "threading.Thread(target=wait, daemon=True).start()\n"
                "while not lock_info('a').waiters: time.sleep(0.01)",
                id="with a waiter",
            ),
        ],
    )
    def test_process_that_ends_gives_back_what_it_holds(self, program: str, setting: str, settings: Settings) -> None:
        patient = f"from dref_django.locks.leases import renewal\nrenewal.CLOSE_TIMEOUT = {PATIENCE}\n"
        ended = self.run(setting, patient + program)
        assert (ended.returncode, ended.stderr) == (0, "")
        settings.DREF_BACKEND = json.loads(setting)
        with lock("a", timeout=PATIENCE):  # at once, but for the place of a waiter that died
            pass

    @pytest.mark.trial
    def test_ends_soon_when_the_server_is_gone(self, setting: str) -> None:
        program = (
            "from tests.support.servers import RedisServer\n"
            "server = RedisServer(appendonly=False).start()\n"
            "settings.DREF_BACKEND = {'BACKEND': 'redis', 'OPTIONS': {'URL': server.url}}\n"
            "held = lock('a', ttl=3600).acquire()\n"
            "server.kill()\n"
        )
        ended = self.run(setting, program)
        assert ended.returncode == 0
        assert "could not be released" in ended.stderr

"""A single node counts the time in which nobody ran it against its leases, but only if it can measure that time."""

import asyncio
import json
import re
import shlex
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from django.core.management import call_command

from dref_django import backends, lock
from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.node import boot_clock, clock, host_lock
from dref_django.core.clock import microseconds
from dref_django.core.commands import Acquire, Inspect, Renew, ScanLeases, Status
from dref_django.core.names import grouped
from dref_django.locks.inspection import lock_info, lock_info_of
from tests.backends.raft.rehearsal.timeline import virtual_time
from tests.backends.raft.rehearsed_hosts import DAY, HOUR, SECOND, ask, rehearsed
from tests.support.patience import PATIENCE
from tests.support.raft_node import hosted_node

TTL = 600
HOLDER = json.dumps({"host": "web1", "pid": 4242, "ttl": TTL})
HOLD = Acquire("lock:sync", "holder/1", TTL * SECOND, meta=HOLDER)
TRY = Acquire("lock:sync", "job/1", TTL * SECOND)


async def restart(machine, after, step=0):
    """Stops the node for so many seconds, in which the wall clock is moved by `step`."""
    await asyncio.sleep(0.1)
    machine.crash()
    machine.machinery.wall_error += step
    await asyncio.sleep(after)
    machine.start()
    await asyncio.sleep(0.1)


async def is_refused(machine):
    return (await ask(machine, TRY)).status is Status.HELD


@pytest.mark.parametrize("hosts", [1])
class TestInVirtualTime:
    @pytest.mark.parametrize("step", [0, DAY, -DAY])
    @rehearsed
    async def test_lease_ends_on_time_whatever_the_wall_clock_does(self, hosts, step, caplog):
        await hosts.start()
        machine = hosts.leader
        await ask(machine, HOLD)
        for _ in range(3):
            await restart(machine, TTL / 3 - 1, step)
            assert await is_refused(machine)
        await restart(machine, 3, step)
        assert not await is_refused(machine)
        assert "dref break" not in caplog.text

    @rehearsed
    async def test_dead_waiter_leaves_the_queue(self, hosts):
        await hosts.start()
        await ask(hosts.leader, HOLD)
        await ask(hosts.leader, Acquire("lock:sync", "waiter/1", SECOND, wait=2 * TTL * SECOND))
        await restart(hosts.leader, HOUR)
        assert not await is_refused(hosts.leader)

    @rehearsed
    async def test_record_from_before_a_rollback_is_ignored(self, hosts):
        await hosts.start()
        machine = hosts.leader
        machine.counts_downtime = False
        await restart(machine, DAY, step=-DAY)  # the cluster's clock is now a day behind the recorded one
        await ask(machine, HOLD)
        machine.counts_downtime = True
        await restart(machine, 1)
        assert await is_refused(machine)

    @rehearsed
    async def test_system_without_a_boot_id_warns_once_the_lease_is_overdue(self, hosts, caplog):
        (machine,) = hosts.all
        machine.clock_id = ""
        await hosts.start()
        await ask(machine, HOLD)
        for is_overdue in (False, False, True, True):
            caplog.clear()
            await restart(machine, 0.4 * TTL)
            assert await is_refused(machine)
            assert ("host web1, pid 4242" in caplog.text) == is_overdue

    @rehearsed
    async def test_holder_is_called_renewing_only_after_it_has_renewed(self, hosts):
        await hosts.start()
        machine = hosts.leader

        async def renewing():
            (row,) = (await ask(machine, ScanLeases("lock:"))).page
            inspected = (await ask(machine, Inspect(HOLD.name))).lease
            return {lock_info_of(row).renewing, lock_info_of(inspected).renewing}

        token = (await ask(machine, HOLD)).token
        await restart(machine, 1)
        assert await renewing() == {None}
        await restart(machine, TTL / 2)
        assert await renewing() == {False}
        await ask(machine, Renew(HOLD.name, HOLD.owner, token, HOLD.ttl))
        assert await renewing() == {True}

    @rehearsed
    async def test_time_that_is_ahead_is_corrected_by_stopping_the_node(self, hosts):
        hosts.all[0].machinery.wall_error = HOUR
        await hosts.start()
        await ask(hosts.leader, HOLD)
        await restart(hosts.leader, HOUR + TTL, step=-HOUR)
        assert abs(await hosts.time_error()) < 1


def replace_clock(monkeypatch, name, fake):
    """Spares the other threads that already run. One may be the session's node, whose time could never go back."""
    real = getattr(clock, name)
    others = set(threading.enumerate()) - {threading.current_thread()}
    monkeypatch.setattr(clock, name, lambda: real() if threading.current_thread() in others else fake())


class System:
    """Runs a real node in a real folder, with clocks and a /proc that a test controls."""

    def __init__(self, root, monkeypatch):
        self.data = root / "data"
        self.proc = root / "proc"
        self.elapsed = 0
        (self.proc / "self/ns").mkdir(parents=True)
        for name in ("time", "time_for_children"):
            (self.proc / "self/ns" / name).symlink_to("time:[1]")
        (self.proc / "self/timens_offsets").write_text("monotonic 0 0\nboottime 0 0\n")
        (self.proc / "boot_id").write_text("first")
        began = clock.wall()
        replace_clock(monkeypatch, "wall", lambda: began + self.elapsed * SECOND)
        replace_clock(monkeypatch, "microseconds", lambda: self.elapsed * SECOND)
        monkeypatch.setattr(boot_clock, "PROC", self.proc)
        monkeypatch.setattr(host_lock, "BOOT_ID", self.proc / "boot_id")
        self.wait(1)

    def wait(self, seconds):
        self.elapsed += seconds
        (self.proc / "uptime").write_text(f"{self.elapsed} 0")

    @contextmanager
    def command(self):
        before = backends.get_backend("default")
        with closing(RaftBackend(Params(timeout=PATIENCE, options={"DATA_DIR": self.data}))) as backend:
            backends.install("default", backend)
            try:
                yield backend
            finally:
                backends.install("default", before)

    def runs_job(self):
        with self.command():
            return bool(lock("sync", timeout=0, otherwise="skip")(lambda: True)())

    def reboot(self):
        (self.proc / "boot_id").write_text("second")

    def enter_time_namespace(self):
        (self.proc / "self/timens_offsets").write_text(f"monotonic 0 0\nboottime {DAY} 0\n")

    def fake_the_time(self):
        (self.proc / "uptime").write_text("1 0")

    def restore_copy(self):
        """Over the same files, so that their inode numbers stay."""
        copy = shutil.copytree(self.data, self.data.with_name("copy"))
        shutil.copytree(copy, self.data, dirs_exist_ok=True)

    def replace_database(self):
        database = self.data / "node.sqlite3"
        shutil.copy2(database, self.data / "copy").replace(database)


@pytest.fixture
def system(tmp_path, monkeypatch):
    return System(tmp_path, monkeypatch)


def test_job_runs_after_the_lease_of_a_dead_holder(system, caplog):
    with system.command() as backend:
        backend.execute([HOLD])
    system.wait(TTL - 1)
    assert not system.runs_job()
    system.wait(1)
    assert system.runs_job()
    assert "dref break" not in caplog.text


@pytest.mark.parametrize(
    "doubt",
    [System.reboot, System.enter_time_namespace, System.fake_the_time, System.restore_copy, System.replace_database],
)
def test_time_that_cannot_be_proved_ends_no_lease(system, doubt, caplog):
    with system.command() as backend:
        backend.execute([HOLD])
    system.wait(DAY)
    doubt(system)
    assert not system.runs_job()
    assert "lock 'sync' is held by host web1, pid 4242" in caplog.text


def test_time_is_counted_from_the_first_command_after_a_reboot(system):
    with system.command() as backend:
        backend.execute([HOLD])
    system.reboot()
    with system.command():
        assert (lock_info("sync").renewing, lock_info("sync").meta) == (None, {})
    system.wait(TTL)
    assert system.runs_job()


@pytest.mark.parametrize("lease", ["lock:Ada's job", "semaphore:" + grouped("0", "exports")])
def test_command_in_the_warning_frees_the_lock(system, lease, caplog):
    with system.command() as backend:
        backend.execute([Acquire(lease, HOLD.owner, HOLD.ttl, meta=HOLDER)])
    system.wait(DAY)
    system.reboot()
    with system.command() as backend:
        assert backend.execute([Inspect(lease)])[0].lease
        call_command(*shlex.split(re.search(r"`manage.py (dref break .*)`", caplog.text)[1]))
        assert not backend.execute([Inspect(lease)])[0].lease


def test_warning_mentions_the_option_for_another_alias(system, caplog):
    with system.command() as backend:
        backend.execute([Acquire(HOLD.name, HOLD.owner, HOLD.ttl, meta=HOLDER)])
    system.wait(DAY)
    system.reboot()
    with system.command() as backend:
        backend.execute([Inspect(HOLD.name)])
    assert "Add --using" in caplog.text


@pytest.mark.skipif(sys.platform != "linux", reason="other systems have no boot id")
def test_real_system_identifies_its_clock(tmp_path):
    (tmp_path / "node.sqlite3").touch()
    assert boot_clock.clock_id(tmp_path / "node.sqlite3")


def test_long_lock_of_a_killed_job_is_free_after_its_session_has_expired(system):
    note = system.data / host_lock.LOCK_FILE
    with system.command() as backend:
        backend.execute([Acquire(HOLD.name, f"{backend.node_id()}/1", DAY * SECOND, meta=HOLDER)])
        left_by_a_kill = note.read_bytes()
    note.write_bytes(left_by_a_kill)
    system.wait(2 * HOUR)
    assert system.runs_job()


def test_clock_of_these_tests_does_not_move_another_node(tmp_path, monkeypatch):
    with hosted_node(str(tmp_path / "other")) as other:
        other.execute([HOLD])
        System(tmp_path, monkeypatch).wait(10_000 * DAY)
        (reply,) = other.execute([TRY])
    assert reply.status is not Status.APPLIED


def test_virtual_time_does_not_reach_the_threads_of_real_nodes():
    with virtual_time(None) as (loop, _), ThreadPoolExecutor() as threads:
        loop.run_until_complete(asyncio.sleep(DAY))
        before = microseconds()
        assert before <= threads.submit(clock.monotonic).result() <= microseconds()
        loop.create_task(asyncio.sleep(0))  # the block's end expects a task to cancel

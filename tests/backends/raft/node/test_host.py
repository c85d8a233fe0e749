"""One node a machine, many processes: who hosts, who is a client, and what happens when the host ends."""

import json
import os
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.cluster.diagnosis import leader_status
from dref_django.backends.raft.disk.storage import DiskFull, Storage
from dref_django.backends.raft.node.host import DATABASE
from dref_django.backends.raft.node.host_lock import LONGEST_PATH, HostLock, socket_path
from dref_django.backends.raft.node.node import Node
from dref_django.backends.raft.node.state_machine import StateMachine
from dref_django.backends.raft.requests import Answer
from dref_django.core.commands import Add, Read, Write
from dref_django.core.process import role
from dref_django.core.store.store import VERSION
from dref_django.exceptions import Unavailable
from dref_django.testing.conformance import Listener
from tests.backends.raft.clusters import Cluster, KillableWorker
from tests.faults.driver import ROOT, run_python
from tests.support.forked import module, run
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import janitor

BURST = 10


@pytest.fixture
def lone(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster of one node, which nothing but this machine's processes can reach."""
    with Cluster(tmp_path, size=0) as cluster:
        yield cluster


def backend_at(directory: Path, **options: object) -> RaftBackend:
    return RaftBackend(
        Params("raft", secrets.token_hex(6), timeout=PATIENCE, options={"DATA_DIR": str(directory), **options})
    )


class TestOneProcess:
    def test_what_was_written_is_there_after_a_restart(self, tmp_path: Path) -> None:
        backend = backend_at(tmp_path)
        backend.execute([Write("n", b"value")])
        version = backend.execute([Read("n")])[0].version
        backend.close()
        (reply,) = backend.execute([Read("n")])
        assert (reply.data, reply.version) == (b"value", version)
        backend.close()

    def test_change_that_a_node_had_not_answered_when_it_failed_is_made_by_the_next(self, tmp_path: Path) -> None:
        """As when the leader was asked and is gone: else the process would wait for that answer for ever."""
        backend = backend_at(tmp_path)
        backend.execute([Write("n", 1)])
        asked = threading.Event()
        with ThreadPoolExecutor(2) as threads:
            with patch.object(Node, "ask", lambda *question: asked.set()):
                adding = threads.submit(backend.execute, [Add("n", 1)], timeout=PATIENCE)
                assert asked.wait(PATIENCE)
            with patch.object(Storage, "save", side_effect=DiskFull("for this test")) as save:
                writing = threads.submit(backend.execute, [Write("m", 1)], timeout=PATIENCE)
                wait_until(lambda: save.called, "the node to fail", PATIENCE)
            assert adding.result()[0].data == 2
            assert writing.result()
        backend.close()

    def test_two_back_ends_share_a_node_until_the_last_is_closed(self, tmp_path: Path) -> None:
        held = set(HostLock.held)  # by what other tests share
        one, other = backend_at(tmp_path), backend_at(tmp_path)
        one.execute([Add("n", 1)])
        assert other.attach() is one.attach()
        assert other.execute([Read("n")])[0].data is None, "each has a key prefix of its own"
        one.close()
        one.close()
        assert other.execute([Add("n", 1)])[0].data == 1
        other.close()
        assert HostLock.held == held

    @pytest.mark.trial
    def test_epoch_stays_the_same_over_restarts(self, tmp_path: Path) -> None:
        backend, epochs = backend_at(tmp_path), []
        for _ in range(2):
            listener = Listener(backend)
            listener.wait_until_up()
            epochs += listener.epochs
            listener.close()
            backend.close()
        assert epochs[0] == epochs[1] != ""

    def test_process_of_an_earlier_release_than_the_cluster_does_not_host(
        self, tmp_path: Path, caplog: pytest.LogCaptureFixture
    ) -> None:
        with patch.object(StateMachine.__init__, "__defaults__", (VERSION + 1,)):
            backend = backend_at(tmp_path)
            backend.execute([Write("n", b"value")])
            wait_until(lambda: leader_status(backend)["version"] == VERSION + 1, "the next version", PATIENCE)
            backend.close()
        rolled_back = backend_at(tmp_path)
        wait_until(lambda: "install the later" in rolled_back.attach().trouble, "the node to give up", PATIENCE)
        with pytest.raises(Unavailable, match="install the later release"):
            rolled_back.execute([Read("n")], timeout=0.5)
        rolled_back.close()
        (line,) = [record.message for record in caplog.records if record.levelname == "ERROR"]
        assert "Nothing is lost" in line
        with patch.object(StateMachine.__init__, "__defaults__", (VERSION + 1,)):
            assert backend.execute([Read("n")])[0].data == b"value"
            backend.close()

    def test_data_of_another_cluster_is_refused_with_a_reason(self, tmp_path: Path) -> None:
        backend = backend_at(tmp_path, CLUSTER="one")
        backend.execute([Add("n", 1)])
        backend.close()
        other = backend_at(tmp_path, CLUSTER="other")
        wait_until(lambda: "'one'" in other.attach().trouble, "the node to give up", PATIENCE)
        with pytest.raises(Unavailable, match="one"):
            other.execute([Add("n", 1)], timeout=0.1)
        other.close()

    def test_error_says_why_the_node_put_the_call_off(self, tmp_path: Path) -> None:
        backend = backend_at(tmp_path)
        backend.execute([Write("n", 1)])

        def names_the_disk() -> bool:
            with pytest.raises(Unavailable) as raised:
                backend.execute([Read("n")], timeout=0.1)
            return "the disk hangs" in str(raised.value)

        with patch.object(Node, "ask", lambda node, question, answered: answered(Answer.LATER, b"the disk hangs")):
            wait_until(names_the_disk, "the reason", PATIENCE)
        backend.close()

    def test_threads_of_one_process_lose_no_increment(self, tmp_path: Path) -> None:
        backend = backend_at(tmp_path)

        def count() -> None:
            for _ in range(50):
                backend.execute([Add("n", 1)])

        threads = [threading.Thread(target=count) for _ in range(8)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert backend.execute([Read("n")])[0].data == 400
        backend.close()

    def test_long_path_gets_a_socket_all_the_same(self, tmp_path: Path) -> None:
        directory = tmp_path / ("d" * LONGEST_PATH)
        assert len(os.fsencode(socket_path(directory))) <= LONGEST_PATH
        assert socket_path(directory) != socket_path(tmp_path / ("e" * LONGEST_PATH))
        backend = backend_at(directory)
        backend.execute([Add("n", 1)])
        assert socket_path(directory).exists()
        backend.close()
        assert not socket_path(directory).exists()


@pytest.mark.trial
class TestSeveralProcesses:
    def test_host_that_is_killed_is_replaced_by_a_client_with_the_same_data(self, lone: Cluster) -> None:
        host = lone.start(0)
        host.call("first", "increment")
        clients = [lone.start(0), lone.start(0)]
        for number, client in enumerate(clients):
            client.ask("watch", name=f"load-{1 - number}", every=False)
            client.ask("load", name=f"load-{number}", way="increment")
            client.wait_for_progress(f"load-{number}", BURST)
        host.kill()
        for number, client in enumerate(clients):
            client.wait_for_progress(f"load-{number}", 5 * BURST)
        outcomes = [client.ask("stop", name=f"load-{number}") for number, client in enumerate(clients)]
        for number, outcome in enumerate(outcomes):
            assert set(outcome) == {"acked"}, "a retry over the change of hosts is applied once"
            assert clients[0].call(f"load-{number}", "get") == outcome["acked"]
            other = clients[1 - number]
            other.wait_for_event("change", "the last", name=f"load-{number}", value=outcome["acked"])
        assert clients[1].call("first", "get") == 1

    def test_host_that_ends_well_is_replaced_without_a_failure(self, lone: Cluster) -> None:
        host = lone.start(0)
        host.call("first", "increment")
        client = lone.start(0)
        client.ask("load", name="load", way="update")
        client.wait_for_progress("load", BURST)
        host.close()
        client.wait_for_progress("load", 5 * BURST)
        outcome = client.ask("stop", name="load")
        assert set(outcome) == {"acked"}
        assert client.call("load", "get") == outcome["acked"]

    def test_forked_child_is_a_client_of_its_parent_and_hosts_after_it(self, lone: Cluster) -> None:
        source = """
import os, sys, time
from dref_django import Counter
counter = Counter("n")
counter.increment()
read, write = os.pipe()
if os.fork() == 0:
    os.close(write)
    counter.increment()
    os.read(read, 1)                         # until the parent is gone
    print(counter.increment(), flush=True)
    os._exit(0)
os.close(read)
while counter.get() < 2:
    time.sleep(0.01)
"""
        assert run_python(source, lone.environment(0)).strip() == "3"

    def test_child_that_was_forked_in_c_attaches_anew(self, lone: Cluster) -> None:
        """As uWSGI forks: none of Python's fork hooks runs."""
        lone.start(0).call("n", "increment")  # hosts the node
        source = """
import ctypes, os, signal
from dref_django import Counter
counters = [Counter(f"n{attempt}") for attempt in range(9)]
for counter in counters:
    counter.increment(10)
# If another thread waited for one of the interpreter's locks at the fork, the child hangs, before or after it counts.
# That is likely just after a call, so none is made between the attempts.
for attempt, counter in enumerate(counters):
    if ctypes.PyDLL(None).fork() == 0:
        signal.alarm(5 + attempt)
        os._exit(counter.increment())
    if (counted := os.waitstatus_to_exitcode(os.wait()[1])) != -signal.SIGALRM:
        break
print(counted, counter.increment(), flush=True)
"""
        assert run_python(source, lone.environment(0)).split() == ["11", "12"]

    def test_exit_handler_that_comes_too_late_hears_so_at_once(self, lone: Cluster) -> None:
        lone.timeout = FOR_EVER
        source = """
import atexit
def late():
    try:
        counter.increment()
    except Exception as error:
        print(type(error).__name__, "register yours after" in str(error), flush=True)
atexit.register(late)
import django
django.setup()
from dref_django import Counter
counter = Counter("n")
counter.increment()
"""
        done = subprocess.run(
            [sys.executable, "-c", source],
            cwd=ROOT, env=lone.environment(0), capture_output=True, text=True, timeout=PATIENCE, check=True,
        )  # fmt: skip
        assert done.stdout.split() == ["Unavailable", "True"], done.stderr

    def test_process_that_exits_with_a_node_ends_in_silence(self, lone: Cluster) -> None:
        source = "from dref_django import Counter, lock\nheld = lock('l').__enter__()\nprint(Counter('n').increment())"
        assert run_python(source, lone.environment(0)).strip() == "1"
        assert run_python(source.replace("held = lock('l').__enter__()", ""), lone.environment(0)).strip() == "2"


class TestWhoHosts:
    @pytest.mark.parametrize(
        ("arguments", "short"),
        [
            (["manage.py", "migrate"], True),
            (["manage.py", "shell"], True),
            (["/srv/shop/manage.py", "dref", "list"], True),
            (["manage.py", "dref", "node"], False),
            (["manage.py", "runserver", "8000"], False),
            (["django-admin", "check"], True),
            (["/srv/venv/bin/gunicorn", "shop.wsgi"], False),
            (["/srv/venv/bin/celery", "worker"], False),
        ],
    )
    def test_commands_and_shells_are_short_lived(
        self, monkeypatch: pytest.MonkeyPatch, arguments: list[str], short: bool
    ) -> None:
        monkeypatch.setattr(role, "ARGUMENTS", tuple(arguments))
        assert role.is_short_lived() is short

    def test_new_data_directory_stays_out_of_the_repository(self, tmp_path: Path) -> None:
        lock = HostLock.take(tmp_path / "dref-data")
        assert lock is not None
        lock.release()
        assert (tmp_path / "dref-data" / ".gitignore").read_text() == "*\n"

    def test_only_one_has_the_lock_and_it_can_be_had_again(self, tmp_path: Path) -> None:
        lock = HostLock.take(tmp_path)
        assert lock is not None
        with lock:
            assert HostLock.take(tmp_path) is None
        again = HostLock.take(tmp_path)
        assert again is not None
        again.release()
        again.release()


@pytest.mark.trial
class TestCommands:
    def run(self, cluster: Cluster, *arguments: str, node: int = 0) -> subprocess.CompletedProcess[str]:
        return run(module("django", "dref", *arguments), env=cluster.environment(node), timeout=PATIENCE)

    def test_node_takes_over_and_serves_other_processes_until_sigterm(self, lone: Cluster) -> None:
        client = lone.start(0)
        client.call("first", "increment")  # hosts the node
        command = [sys.executable, "-u", "-m", "django", "dref", "node"]
        with subprocess.Popen(
            command, cwd=ROOT, env=lone.environment(0), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as node:
            janitor().watch_process(node.pid)
            try:
                assert node.stdout is not None
                lines = iter(node.stdout.readline, "")
                assert any("this process hosts node" in line and "a leader" in line for line in lines)
                assert client.call("n", "increment") == 1
                row = json.loads(self.run(lone, "cluster", "--json").stdout)
                assert (row["role"], row["lag"]) == ("leader", 0)
                node.send_signal(signal.SIGTERM)
                assert node.wait(PATIENCE) == 0
                assert client.call("n", "increment") == 2
            finally:
                if node.poll() is None:
                    node.kill()
                janitor().forget_process(node.pid)

    def members(self, cluster: Cluster) -> dict[str, Any]:
        done = self.run(cluster, "cluster", "--json")
        assert done.returncode == 0, done.stderr
        rows = [json.loads(line) for line in done.stdout.splitlines()]
        return {row["node"]: row for row in rows}

    def test_members_of_a_running_cluster_are_shown_added_and_removed(self, tmp_path: Path) -> None:
        with Cluster(tmp_path) as cluster:
            processes = cluster.start_all()
            with socket.create_connection(("127.0.0.1", cluster.ports[1]), PATIENCE) as stranger:
                stranger.sendall(b"GET / HTTP/1.0\r\n\r\n")
                with suppress(ConnectionResetError):
                    assert stranger.recv(1) == b"", "a stranger is turned away without a word"
            rows = self.members(cluster)
            assert sorted(row["role"] for row in rows.values()) == ["leader", "voter", "voter"]
            assert len({row["term"] for row in rows.values()}) == 1
            refused = {int(row["address"].rpartition(":")[2]): row["refused"] for row in rows.values()}
            assert refused == {cluster.ports[0]: {}, cluster.ports[1]: {"garbage": 1}, cluster.ports[2]: {}}

            nobody = "0" * 16
            assert self.run(cluster, "cluster", "add", nobody).returncode == 0
            row = self.members(cluster)[nobody]
            assert (row["role"], row["refused"]) == ("learner", None)
            assert row["lag"] is None, "nobody knows what a node has that was never heard of"
            kill_all(processes[2:])
            (gone,) = [node for node, row in rows.items() if row["address"].endswith(f":{cluster.ports[2]}")]
            for node in (nobody, gone):
                done = self.run(cluster, "cluster", "remove", node)
                assert done.returncode == 0, done.stderr
            shown = self.run(cluster, "cluster").stdout
            assert "garbage 1" in shown
            assert set(rows) - {gone} == {line.split()[0] for line in shown.splitlines()[1:]}
            kill_all(processes[:2])

    def test_transfer_moves_leadership_and_what_makes_no_sense_is_refused(self, tmp_path: Path) -> None:
        with Cluster(tmp_path) as cluster:
            processes = cluster.start_all()
            status = cluster.status()
            other = min(set(status["voters"]) - {status["node"]})
            # On another host, the election could overtake the answer, and the outcome would be unknown.
            done = self.run(cluster, "cluster", "transfer", other, node=cluster.leader())
            assert done.returncode == 0, done.stderr
            wait_until(lambda: leader_status(cluster.client)["node"] == other, "the transfer", PATIENCE)
            for verb, node, reason in [
                ("add", other, "is a member already"),
                ("remove", "nobody", "nobody is not a member"),
                ("recover", "--yes", "stop all processes of this host first"),
            ]:
                refused = self.run(cluster, "cluster", verb, node)
                assert refused.returncode == 1
                assert reason in refused.stderr
            kill_all(processes)

    def test_recover_makes_a_cluster_of_one_out_of_a_lost_majority(self, tmp_path: Path) -> None:
        with Cluster(tmp_path) as cluster:
            processes = cluster.start_all()
            for _ in range(3):
                processes[0].call("n", "increment")
            kill_all(processes)
            # A write is acknowledged once two nodes have it, so choose the survivor as the manual says.
            best = max(range(3), key=lambda node: end_of_log(cluster, node))
            warned = self.run(cluster, "cluster", "recover", node=best)
            assert warned.returncode == 2
            assert "--yes" in warned.stderr
            done = self.run(cluster, "cluster", "recover", "--yes", node=best)
            assert done.returncode == 0, done.stderr
            assert "If you only want a backup of its values, leave the other nodes alone" in done.stdout
            survivor = cluster.start(best)
            assert survivor.call("n", "get") == 3
            assert len(cluster.status()["voters"]) == 1

    def test_another_back_end_is_refused(self, lone: Cluster) -> None:
        done = run(module("django", "dref", "cluster"), env={**os.environ, "DJANGO_SETTINGS_MODULE": "tests.settings"})
        assert done.returncode == 1
        assert "this command is only for raft" in done.stderr


def end_of_log(cluster, node):
    """The term and index of a stopped node's last entry."""
    # Opening the original would clean up after the crash, which is the job of the code under test.
    copy = cluster.directory / f"copy-{node}"
    copy.mkdir()
    for file in Path(cluster.options(node)["DATA_DIR"]).glob(f"{DATABASE}*"):
        shutil.copy(file, copy)
    with closing(Storage.open(copy / DATABASE, "dref")) as storage:
        return max(((entry.term, entry.index) for entry in storage.entries()), default=(0, 0))


def kill_all(processes: list[KillableWorker]) -> None:
    for process in processes:
        process.kill()

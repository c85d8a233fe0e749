"""Nodes with foreign or copied data, and folders that go away: real nodes, all in this process."""

import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgpack
import pytest

from dref_django.backends import Params
from dref_django.backends.identity import store_id
from dref_django.backends.raft.backend import RaftBackend
from dref_django.backends.raft.client.attachment import Attachment
from dref_django.backends.raft.cluster import network
from dref_django.backends.raft.cluster.diagnosis import leader_status
from dref_django.backends.raft.cluster.recovery import recover
from dref_django.backends.raft.disk.storage import Storage
from dref_django.backends.raft.node import admission
from dref_django.backends.raft.node.host import DATABASE
from dref_django.backends.raft.node.host_lock import why_waiting
from dref_django.backends.raft.requests import Answer, Ask, Question
from dref_django.core.commands import Read, Write
from dref_django.core.concurrency.supervisor import failures
from dref_django.exceptions import Unavailable
from tests.backends.raft.clusters import Cluster
from tests.support.forked import module, run
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.servers import free_port

FOREIGN, COPY = "has data of another cluster", "one DATA_DIR is a copy of the other"


class Hosts:
    """Four hosts with a folder and a port each. By default NODES has the first three."""

    def __init__(self, directory: Path) -> None:
        self.ports = [free_port() for _ in range(4)]
        self.folders = [directory / f"node-{number}" for number in range(4)]
        self.running: dict[int, RaftBackend] = {}

    def backend(self, number: int, nodes: tuple[int, ...] = (0, 1, 2), **more: Any) -> RaftBackend:
        options = {"NODES": [f"127.0.0.1:{self.ports[each]}" for each in nodes], "PORT": self.ports[number]}
        options |= {"DATA_DIR": str(self.folders[number]), **more}
        return RaftBackend(Params(key_prefix="space", timeout=PATIENCE, options=options))

    def start(self, *numbers: int, **options: Any) -> None:
        for number in numbers:
            self.running[number] = self.backend(number, **options)
            self.running[number].attach()

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.running.pop(number).close()

    def write(self, number: int, value: int) -> None:
        self.running[number].execute([Write("n", value)])

    def read(self, number: int) -> Any:
        return self.running[number].execute([Read("n")])[0].data

    def run_alone(self, number: int, value: int, starts: int = 1) -> None:
        """Each start is a term."""
        for _ in range(starts):
            self.start(number, nodes=())
            self.write(number, value)
            self.stop(number)

    def found(self, value: int) -> None:
        self.start(0, 1, 2)
        self.write(0, value)
        assert [self.read(number) for number in range(3)] == [value] * 3
        wait_until(lambda: all(self.status(each).get("applied", 0) > 3 for each in range(3)), "the log", PATIENCE)

    def status(self, number: int) -> dict[str, Any]:
        answer, body = self.running[number].attach().caller.put(Question(Ask.STATUS)).result(PATIENCE)
        return msgpack.unpackb(body) if answer is Answer.DONE else {}

    def is_refused(self, number: int, why: str) -> bool:
        return why in self.running[number].attach().trouble and why in why_waiting(self.folders[number])

    def expect_refusal(self, number: int, why: str) -> None:
        wait_until(lambda: self.is_refused(number, why), f"the refusal of node {number}", PATIENCE)
        with pytest.raises(Unavailable, match=rf"{why}.*move its DATA_DIR away.*[^.]\. Nothing was changed"):
            self.running[number].execute([Write("n", -1)], timeout=0.05)

    def expect_concern(self, number: int, what: str) -> None:
        wait_until(lambda: what in "".join(self.status(number).get("concerns", ())), "the status", PATIENCE)
        wait_until(lambda: what in "".join(failures("default")), "the health check", PATIENCE)
        wait_until(lambda: any(what in found.msg for found in self.running[number].check()), "doctor", PATIENCE)

    def move_away(self, number: int) -> None:
        self.folders[number].rename(f"{self.folders[number]}.away")

    def expect_voters(self, count: int) -> None:
        backend = next(iter(self.running.values()))
        wait_until(lambda: len(leader_status(backend)["voters"]) == count, f"{count} voters", PATIENCE)


@pytest.fixture
def hosts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Hosts]:
    monkeypatch.setattr(network, "QUICK_LOOK", PATIENCE)  # no address is silent here, but the machine may be slow
    made = Hosts(tmp_path)
    yield made
    made.stop(*made.running)


@pytest.mark.trial
def test_of_hosts_that_ran_alone_the_first_serves_and_the_others_join_it_when_emptied(hosts, caplog):
    for number in range(3):
        hosts.run_alone(number, 10 + number, starts=1 + number)
    hosts.start(0)
    assert hosts.read(0) == 10
    hosts.start(1, 2)
    hosts.expect_refusal(1, FOREIGN)
    hosts.expect_refusal(2, FOREIGN)
    hosts.expect_concern(0, FOREIGN)
    wait_until(lambda: any(FOREIGN in r.message for r in caplog.records if r.levelname == "ERROR"), "the log", PATIENCE)

    hosts.stop(0)
    hosts.start(0)
    assert hosts.read(0) == 10, "refused nodes do not keep it from starting again"

    for number in (1, 2):
        hosts.stop(number)
        hosts.move_away(number)
        hosts.start(number)
        assert hosts.read(number) == 10
    hosts.expect_voters(3)

    hosts.folders[3] = Path(f"{hosts.folders[2]}.away")
    recover(hosts.backend(3).options)
    hosts.start(3, nodes=())
    assert hosts.read(3) == 12


def test_a_refused_node_stays_refused_while_the_other_is_down_until_it_is_recovered(hosts):
    for number in range(2):
        hosts.run_alone(number, 10 + number)
    hosts.start(0)
    hosts.read(0)
    hosts.start(1)
    hosts.expect_refusal(1, FOREIGN)
    hosts.stop(1, 0)
    hosts.start(1)
    hosts.expect_refusal(1, FOREIGN)
    hosts.stop(1)
    recover(hosts.backend(1).options)
    hosts.start(1)
    assert hosts.read(1) == 11


@pytest.mark.trial
def test_a_stray_node_that_started_first_gives_way_to_a_majority(hosts):
    hosts.found(1)
    hosts.stop(0, 1, 2)
    hosts.move_away(2)
    hosts.run_alone(2, 99, starts=4)
    hosts.start(2)
    assert hosts.read(2) == 99
    hosts.start(0)
    hosts.expect_refusal(0, FOREIGN)
    hosts.start(1)
    hosts.expect_refusal(2, FOREIGN)
    assert [hosts.read(0), hosts.read(1)] == [1, 1]


@pytest.mark.trial
@pytest.mark.parametrize("listed", [(0, 1, 2), (0, 1, 2, 3)], ids=["which does not list it", "which lists it"])
def test_one_host_with_values_displaces_an_empty_majority(hosts, listed):
    hosts.run_alone(3, 7)
    hosts.start(0, 1, 2, nodes=listed, BOOTSTRAP_EXPECT=3)
    hosts.running[0].execute([Write(store_id.ID, 1)])  # as every site does
    assert [hosts.read(number) for number in range(3)] == [None] * 3
    hosts.start(3, nodes=(0, 1, 2, 3))
    assert hosts.read(3) == 7
    for number in range(3):
        hosts.expect_refusal(number, FOREIGN)
    (_, _, preceded_by) = msgpack.unpackb(note_of(hosts, 0))
    assert [len(peer) for peer in preceded_by.values()] == [6], "the format of the file has six fields"
    assert hosts.read(3) == 7


def note_of(hosts: Hosts, number: int) -> bytes:
    hosts.stop(number)
    with closing(Storage.open(hosts.folders[number] / DATABASE, "dref")) as storage:
        return storage.noted(admission.NOTE)


@pytest.mark.trial
def test_a_copy_of_a_member_is_refused_also_while_the_member_is_down(hosts):
    hosts.found(1)
    hosts.stop(2)
    shutil.copytree(hosts.folders[2], hosts.folders[3])
    hosts.start(2)
    hosts.write(2, 2)
    hosts.start(3, nodes=(0, 1))  # it learns from these where the member is
    hosts.expect_refusal(3, COPY)
    hosts.expect_concern(2, COPY)

    hosts.stop(2, 3)
    hosts.start(3, nodes=(0, 1))
    hosts.expect_refusal(3, COPY)
    hosts.start(2)
    assert hosts.read(2) == 2

    hosts.stop(3)
    hosts.move_away(3)
    hosts.start(3, nodes=(0, 1))
    assert hosts.read(3) == 2


@pytest.mark.trial
def test_of_copies_of_a_single_node_that_start_together_at_most_one_serves(hosts):
    hosts.run_alone(0, 1)
    for number in (1, 2):
        shutil.copytree(hosts.folders[0], hosts.folders[number])
    hosts.start(0, 1, 2)
    refused: set[int] = set()

    def two_are_refused() -> bool:
        refused.update(number for number in range(3) if hosts.is_refused(number, COPY))
        return len(refused) >= 2

    wait_until(two_are_refused, "two refusals", PATIENCE)
    for number in sorted(refused)[:2]:
        hosts.move_away(number)  # a waiting node notices that without a restart
    hosts.expect_voters(3)
    assert [hosts.read(number) for number in range(3)] == [1] * 3


def test_a_node_at_two_addresses_is_not_its_own_twin(hosts):
    hosts.run_alone(0, 1)
    for _ in range(2):
        hosts.start(0, NODES=[f"127.0.0.1:{hosts.ports[0]}", f"localhost:{hosts.ports[0]}"])
        assert hosts.read(0) == 1
        assert hosts.status(0)["concerns"] == []
        hosts.stop(0)


@pytest.mark.trial
def test_the_old_majority_does_not_displace_a_recovered_cluster_which_new_nodes_join(hosts):
    hosts.found(1)
    hosts.stop(0, 1, 2)
    recover(hosts.backend(0).options)
    hosts.start(0)
    hosts.write(0, 2)
    hosts.start(1, 2)
    hosts.expect_refusal(1, FOREIGN)
    hosts.expect_refusal(2, FOREIGN)
    assert hosts.read(0) == 2
    hosts.stop(1, 2)
    for number in (1, 2):
        hosts.move_away(number)
    hosts.start(1, 2)
    hosts.expect_voters(3)
    hosts.stop(1)
    hosts.start(1)  # its log begins under the former id
    assert hosts.read(1) == 2


@pytest.mark.trial
def test_a_member_whose_folder_is_deleted_reports_it_and_keeps_a_second_node_out(hosts):
    hosts.found(1)
    shutil.rmtree(hosts.folders[2])
    hosts.expect_concern(2, "DATA_DIR was deleted")
    worker = Attachment(hosts.backend(2).options)  # as another process of that host
    worker.start()
    try:
        wait_until(lambda: "restart this host's processes" in worker.trouble, "the steps", PATIENCE)
    finally:
        worker.stop()
    hosts.write(2, 2)
    hosts.stop(2)
    hosts.start(2)
    assert hosts.read(2) == 2
    assert hosts.status(2)["concerns"] == []


def test_a_new_node_joins_through_a_follower(hosts):
    hosts.found(1)
    follower = next(number for number in range(3) if hosts.status(number)["role"] != "leader")
    hosts.start(3, nodes=(follower,))
    assert hosts.read(3) == 1
    wait_until(lambda: len(hosts.status(3)["known_versions"]) == 3, "connections to all nodes", PATIENCE)


def test_a_new_node_that_nobody_adds_reports_it(hosts, monkeypatch, caplog):
    monkeypatch.setattr(admission, "JOINING", 0.0)
    hosts.found(1)
    hosts.stop(0, 1, 2)
    hosts.start(0)
    caplog.clear()
    hosts.start(3)
    wait_until(lambda: "No leader has added this node" in caplog.text, "the warning", PATIENCE)


@pytest.mark.trial
def test_doctor_on_a_refused_host_names_the_cause_and_a_backup_saves_its_values(hosts, tmp_path):
    cluster = Cluster(tmp_path)
    cluster.ports, cluster.prefix, cluster.timeout = hosts.ports[:3], "space", 2.0
    for number in range(2):
        hosts.run_alone(number, 10 + number)
    hosts.start(0)
    hosts.read(0)
    hosts.start(1)
    hosts.expect_refusal(1, FOREIGN)
    doctor = run(module("django", "dref", "doctor"), env=cluster.environment(1))
    assert doctor.returncode == 1
    assert FOREIGN in doctor.stdout
    assert "check that they can reach each other" not in doctor.stdout

    hosts.stop(1)
    cluster.timeout = PATIENCE
    for words in (["cluster", "recover", "--yes"], ["backup", str(tmp_path / "saved")]):
        done = run(module("django", "dref", *words), env=cluster.environment(1, NODES=[]))
        assert done.returncode == 0, done.stderr
    assert msgpack.packb(["n", 11, None]) in (tmp_path / "saved").read_bytes()


@pytest.mark.trial
def test_values_outlive_the_loss_of_all_folders_by_a_backup(hosts, tmp_path):
    cluster = Cluster(tmp_path)
    cluster.ports, cluster.prefix = hosts.ports[:3], "space"
    client, saved = cluster.environment(0, ROLE="client"), str(tmp_path / "saved")
    hosts.found(1)
    for number in range(3):
        shutil.rmtree(hosts.folders[number])
    hosts.expect_concern(0, "with ROLE 'client'")
    done = run(module("django", "dref", "backup", saved), env=client)
    assert done.returncode == 0, done.stderr
    hosts.stop(0, 1, 2)
    hosts.start(0, 1, 2)
    assert hosts.read(0) is None
    done = run(module("django", "dref", "restore", saved), env=client)
    assert done.returncode == 0, done.stderr
    assert hosts.read(0) == 1

"""The recipe's replicas, as processes behind one name: they are one cluster, and stay one when they come and go."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from example_project.demo import Visitor
from example_project.people import PASSWORD, SUPERUSER
from tests.example_project.containers.replicas import PATIENCE, Replica, ReplicaStage
from tests.support.processes import wait_until

pytestmark = pytest.mark.trial


@pytest.fixture
def stage(tmp_path: Path) -> Iterator[ReplicaStage]:
    with ReplicaStage(tmp_path) as stage:
        stage.migrate()
        yield stage


def say(replica: Replica, text: str) -> None:
    replica.visitor().post("say/", text=text)


def reads(replica: Replica, text: str) -> bool:
    return text in replica.visitor().load("cluster/")


def admin_orders(replica: Replica) -> str:
    visitor = Visitor(f"http://127.0.0.1:{replica.web}/")
    visitor.load("admin/login/")
    visitor.post("admin/login/", username=SUPERUSER, password=PASSWORD, next="/admin/")
    return visitor.load("admin/example_project/order/")


def test_replicas_behind_one_name_are_one_cluster(stage: ReplicaStage) -> None:
    replicas = stage.start("127.0.0.2", "127.0.0.3", "127.0.0.4")
    founded = stage.status()
    assert len(founded["voters"]) == 3
    assert {said["leader"] for said in founded["said"].values()} == {founded["node"]}
    assert set(founded["said"]) == set(founded["voters"])
    orders = admin_orders(replicas[1])
    assert "Tea shop" in orders
    assert "action-select" in orders, "the list has rows before anybody has opened the shop"
    assert not reads(replicas[0], 'value="kill"'), "only the demo's launcher can stop a process"
    say(replicas[0], "hello, all of you")
    assert all(reads(replica, "hello, all of you") for replica in replicas)

    killed = replicas[2]
    killed.kill()
    say(replicas[1], "one of us is gone")
    killed.start("127.0.0.5")
    wait_until(killed.is_healthy, "the killed replica to be healthy again", PATIENCE)
    assert reads(killed, "one of us is gone")
    returned = stage.status()
    assert returned["voters"] == founded["voters"], "with its volume it is the same node, at whichever address"
    assert f"127.0.0.5:{stage.port}" in returned["addresses"].values()

    (fourth,) = stage.start("127.0.0.6")
    assert reads(fourth, "one of us is gone"), "it joined, and founded nothing"
    wait_until(lambda: len(stage.status()["learners"]) == 1, "the fourth to be a learner", PATIENCE)
    assert stage.status()["voters"] == founded["voters"]

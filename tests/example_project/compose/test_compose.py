"""The recipe on a real container engine. Most tests follow each other on one cluster, in any order."""

import re
import subprocess
from collections.abc import Iterator
from uuid import uuid4

import pytest

from tests.example_project.compose.engine import PATIENCE, Compose, ServiceContainer, run
from tests.example_project.containers.recipe import ROOT
from tests.example_project.terminal import ChatTerminal
from tests.support.processes import wait_until

pytestmark = pytest.mark.timeout(600)  # the first of them builds the image


@pytest.fixture(scope="module")
def project() -> Iterator[Compose]:
    with Compose() as project:
        yield project


@pytest.fixture
def replicas(project: Compose) -> list[ServiceContainer]:
    """Those that run, which agree on one leader."""
    found = project.replicas()
    wait_until(lambda: agree(found), "the replicas to agree", PATIENCE)
    return found


@pytest.fixture
def name() -> str:
    return f"counter-{uuid4().hex[:8]}"


def agree(replicas: list[ServiceContainer]) -> bool:
    """Whether each sees all of them at their addresses, following the same leader."""
    views = [sorted((row["address"], row["role"]) for row in replica.members()) for replica in replicas]
    addresses = sorted(replica.address for replica in replicas)
    return all(view == views[0] for view in views) and [address for address, _ in views[0]] == addresses


def leader_of(replicas: list[ServiceContainer]) -> ServiceContainer:
    rows = replicas[0].members()
    (address,) = [row["address"] for row in rows if row["role"] == "leader"]
    (found,) = [replica for replica in replicas if replica.address == address]
    return found


def nodes(replica: ServiceContainer) -> set[str]:
    return {row["node"] for row in replica.members()}


def test_what_one_replica_writes_all_read(replicas: list[ServiceContainer], name: str) -> None:
    for count, replica in enumerate(replicas, start=1):
        assert replica.dref("add", name, "1", "--new") == str(count)
    assert {replica.dref("get", name) for replica in replicas} == {str(len(replicas))}


def test_what_is_said_on_one_page_is_on_all(replicas: list[ServiceContainer], name: str) -> None:
    visitors = [replica.visitor() for replica in replicas]
    visitors[0].post("say/", text=name)
    assert all(name in visitor.load("cluster/") for visitor in visitors)


def test_terminals_in_two_replicas_chat_with_the_page_of_the_third(project, replicas, name):
    with (
        ChatTerminal("Ann", *project.chat_in(1)) as ann,
        ChatTerminal("Bob", *project.chat_in(2)) as bob,
    ):
        ann.type(f"{name} from a terminal")
        bob.wait_for(f"Ann: {name} from a terminal")
        visitor = replicas[0].visitor()
        assert f"{name} from a terminal" in visitor.load("cluster/")
        visitor.post("say/", text=f"{name} from the page")
        ann.wait_for(f"{name} from the page")


def test_root_is_read_only(replicas):
    done = subprocess.run(
        ["docker", "exec", "-u0", replicas[0].container, "touch", "/x"], capture_output=True, check=False
    )
    assert b"Read-only file system" in done.stderr


def test_recovery_of_the_manual_keeps_the_values(name):
    (lines,) = re.findall(
        r"```console\n(\$ docker compose stop\n.*?)```", (ROOT / "docs/operations/raft.md").read_text(), re.DOTALL
    )
    with Compose() as project:
        project.replicas()[0].dref("add", name, "7", "--new")
        project.run("up", "--detach", "--scale", "dref-example=1")
        (survivor,) = project.replicas()
        project.run("up", "--detach", "--scale", "dref-example=3")
        project.shell(re.sub(r"(?m)^\$ ", "", lines), SURVIVOR=survivor.container)
        project.wait_for(3)
        assert [replica.dref("get", name) for replica in project.replicas()] == ["7"] * 3


def test_killed_leader_is_followed_and_comes_back_as_itself(replicas: list[ServiceContainer], name: str) -> None:
    leader, members = leader_of(replicas), nodes(replicas[0])
    others = [replica for replica in replicas if replica is not leader]
    leader.kill()
    assert others[0].dref("add", name, "1", "--new") == "1"
    leader.start()
    assert leader.dref("add", name, "1", "--new") == "2"
    assert nodes(leader) == members


def test_leader_without_network_is_followed_and_rejoins(
    project: Compose, replicas: list[ServiceContainer], name: str
) -> None:
    leader, members = leader_of(replicas), nodes(replicas[0])
    others = [replica for replica in replicas if replica is not leader]
    run("docker", "network", "disconnect", project.network, leader.container)
    assert others[0].dref("add", name, "1", "--new") == "1"
    run("docker", "network", "connect", project.network, leader.container)
    project.wait_for(len(replicas))
    assert leader.dref("add", name, "1", "--new") == "2"
    assert nodes(leader) == members


def test_one_more_replica_joins(project: Compose, replicas: list[ServiceContainer], name: str) -> None:
    replicas[0].dref("add", name, "1", "--new")
    members = nodes(replicas[0])
    project.scale(len(replicas) + 1)
    (fresh,) = [it for it in project.replicas() if it.container not in {replica.container for replica in replicas}]
    assert fresh.dref("add", name, "1", "--new") == "2"
    wait_until(lambda: len(nodes(fresh)) == len(members) + 1, "the new replica to be a member", PATIENCE)
    assert members < nodes(fresh)


def test_stopped_and_started_project_has_all_it_had(
    project: Compose, replicas: list[ServiceContainer], name: str
) -> None:
    replicas[0].dref("add", name, "1", "--new")
    members = nodes(replicas[0])
    project.run("stop")
    project.run("start")
    project.wait_for(len(replicas))
    again = project.replicas()
    wait_until(lambda: agree(again), "the replicas to agree", PATIENCE)
    assert again[0].dref("add", name, "1", "--new") == "2"
    assert nodes(again[0]) == members

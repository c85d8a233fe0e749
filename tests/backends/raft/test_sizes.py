"""What is too large is refused at once, or goes in several pieces; nobody else notices."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from dref_django.backends import Params
from dref_django.backends.raft.backend import RaftBackend
from dref_django.core.commands import INT_MAX, Add, Command, Read, Reply, Scan, Status, Write
from dref_django.exceptions import ValueTooLarge
from dref_django.testing.conformance import Listener
from tests.backends.raft.one_process import SPACE, Nodes
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

MEGABYTE = 1024 * 1024
MANY = 18
"""So many megabytes are too much for one batch."""


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[RaftBackend]]:
    """Three nodes, the leader first, and a client of them; with `MANY` large values."""
    with Nodes(tmp_path_factory.mktemp("sizes"), {}, {}, {}).start_all() as nodes:
        leader = nodes.numbers()[nodes.status()["node"]]
        options = {**nodes.backends[0].params.options, "ROLE": "client"}
        client = RaftBackend(Params("client", key_prefix=SPACE, timeout=PATIENCE, options=options))
        for number in range(MANY):
            client.execute([Write(f"large-{number:02}", bytes([number]) * MEGABYTE)])
        yield [*(nodes.backends[number % 3] for number in range(leader, leader + 3)), client]
        client.close()


ALL = pytest.mark.parametrize("place", [0, 1, 3], ids=["leader", "follower", "client"])


@ALL
def test_too_large_transaction_is_refused_before_anything_is_proposed(nodes: list[RaftBackend], place: int) -> None:
    changes: list[Command] = [Write(f"{place}-{number}", bytes(MEGABYTE)) for number in range(MANY)]
    with pytest.raises(ValueTooLarge, match="Nothing was changed"):
        nodes[place].execute(changes)
    for backend in nodes:
        backend.execute([Add("n", 1)])
    assert nodes[place].execute([Read(f"{place}-0")])[0].data is None


@ALL
def test_values_that_do_not_fit_into_one_answer_are_read_in_several(nodes: list[RaftBackend], place: int) -> None:
    replies = nodes[place].execute([Read(f"large-{number:02}") for number in range(MANY)])
    assert [reply.data for reply in replies] == [bytes([number]) * MEGABYTE for number in range(MANY)]


def test_value_that_a_follower_has_is_not_sent_to_it_again(tmp_path: Path) -> None:
    with Nodes(tmp_path, {}, {}, {}).start_all() as nodes:
        follower = nodes.backends[(nodes.numbers()[nodes.status()["node"]] + 1) % 3]
        (written,) = follower.execute([Write("large", bytes(MEGABYTE))])
        commit = nodes.status()["commit"]
        wait_until(
            lambda: sum(node["applied"] >= commit for node in nodes.statuses().values()) == 3, "copies", PATIENCE
        )
        before = nodes.status()["sent_bytes"]
        (read,) = follower.execute([Read("large")])
        assert read == Reply(Status.APPLIED, bytes(MEGABYTE), written.version, None, True)
        assert nodes.status()["sent_bytes"] - before < MEGABYTE


@pytest.mark.trial
async def test_values_are_read_in_several_answers_on_an_event_loop(nodes: list[RaftBackend]) -> None:
    replies = await nodes[3].aexecute([Read(f"large-{number:02}") for number in range(MANY)])
    assert [len(reply.data) for reply in replies if isinstance(reply.data, bytes)] == [MEGABYTE] * MANY


def test_page_of_a_scan_ends_by_bytes(nodes: list[RaftBackend]) -> None:
    found, after = [], ""
    while True:
        (reply,) = nodes[3].execute([Scan("large-", after, INT_MAX, values=True)])
        assert 0 < len(reply.page) < 10
        found += [row.name for row in reply.page if hasattr(row, "data")]
        if not (after := reply.cursor):
            break
    assert found == [f"large-{number:02}" for number in range(MANY)]


@pytest.mark.trial
def test_watcher_hears_of_the_largest_transaction(nodes: list[RaftBackend]) -> None:
    listener = Listener(nodes[3])
    listener.wait_until_up()
    listener.subscribe(prefixes=[""])
    changes: list[Any] = [Write(f"changed-{number}", bytes(MEGABYTE)) for number in range(15)]
    written = nodes[0].execute(changes)
    for change, reply in (changes[0], written[0]), (changes[-1], written[-1]):
        listener.wait_for_version(change.name, reply.version)
    listener.close()

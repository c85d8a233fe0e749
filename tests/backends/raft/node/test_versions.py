"""The cluster's version rises with the first command that needs it, and only if all members know that command."""

import pytest

from dref_django.backends.raft.client.caller import PendingBatch
from dref_django.backends.retry import ReplyLost
from dref_django.core.commands import Add, Status, Take, Window
from dref_django.exceptions import DRefError, Unsupported
from tests.backends.raft.one_process import SPACE, Nodes
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

TAKE = Take("tries", 1, (Window(3_600_000_000, 2),))


@pytest.mark.trial
def test_new_cluster_has_the_commands_at_once_and_keeps_their_results(tmp_path):
    with Nodes(tmp_path, {}, {}, {}) as nodes:
        backends = [nodes.start(number) for number in range(3)]
        assert [backend.execute([TAKE])[0].status for backend in backends] == [Status.APPLIED] * 2 + [Status.OVERFLOW]
        for backend in backends:
            backend.close()
        for backend in backends:
            backend.attach()
        assert backends[1].execute([TAKE])[0].status is Status.OVERFLOW


def test_version_waits_for_the_first_use_which_needs_only_a_majority(tmp_path):
    with Nodes(tmp_path, {}, {}, {}) as nodes:
        nodes.start_all().backends[0].execute([Add("n", 1)])
        leader = nodes.status()["node"]
        follower = next(number for node, number in nodes.numbers().items() if node != leader)
        nodes.backends.pop(follower).close()
        wait_until(lambda: len(nodes.status()["known_versions"]) == 1, "the node to be missed", PATIENCE)
        status = nodes.status()
        assert (len(status["voters"] + status["learners"]), status["version"]) == (3, 1)
        assert next(iter(nodes.backends.values())).execute([TAKE])[0].data == 1
        assert nodes.status()["version"] == 2


@pytest.mark.parametrize("role", ["voters", "learners"])
def test_first_use_does_not_wait_for_a_member_that_the_leader_has_never_met(role, tmp_path):
    with Nodes(tmp_path, *[{"VOTERS": 3}] * (3 if role == "voters" else 4)) as nodes:
        nodes.start_all().backends[0].execute([Add("n", 1)])
        wait_until(lambda: nodes.status()[role], "all nodes to be members", PATIENCE)
        absent = nodes.status()[role][0]
        nodes.backends.pop(nodes.numbers()[absent]).close()
        for backend in nodes.backends.values():
            backend.close()
        for backend in nodes.backends.values():
            backend.attach()
        assert absent in nodes.status()[role]
        assert next(iter(nodes.backends.values())).execute([TAKE])[0].status is Status.APPLIED


@pytest.mark.parametrize(
    ("command", "was_lost", "error"),
    [(Add("n", 2**63), False, DRefError), (TAKE, False, Unsupported), (TAKE, True, ReplyLost)],
)
def test_refusal_says_that_nothing_was_changed_only_if_that_is_certain(command, was_lost, error):
    call = PendingBatch(SPACE, [command], None, 0)
    call.was_lost = was_lost
    assert type(call.refusal("upgrade")) is error

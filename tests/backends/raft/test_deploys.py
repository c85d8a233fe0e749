"""Hosts come and go as containers do, and the cluster needs no operator."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django.backends.raft.client import attachment
from dref_django.backends.raft.node import roster
from dref_django.core.commands import Add
from tests.backends.raft.clusters import Cluster
from tests.backends.raft.one_process import Nodes
from tests.backends.raft.replacing import replace_all
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

THREE = {"BOOTSTRAP_EXPECT": 3}


@pytest.mark.trial
def test_all_hosts_are_replaced_under_load(tmp_path):
    replace_all(tmp_path, rounds=2)


@pytest.mark.trial
def test_scaling_to_five_and_back_leaves_room_for_one_more_failure(tmp_path):
    def has_voters(count):
        return lambda: len(cluster.status()["settled"]) == len(cluster.status()["voters"]) == count

    with Cluster(tmp_path, 5, bare=True) as cluster:
        hosts = [cluster.start(number, **THREE) for number in range(3)]
        wait_until(has_voters(3), "three voters", PATIENCE)
        cluster.client.execute([Add("n", 1)])
        hosts += [cluster.start(number, **THREE) for number in (3, 4)]
        wait_until(has_voters(5), "five voters", PATIENCE)
        for host in hosts[:2]:
            host.kill()
        wait_until(has_voters(3), "three voters again", PATIENCE)
        hosts[2].kill()
        assert cluster.client.execute([Add("n", 1)])[0].data == 2
        cluster.kill_all()


def start(nodes, *numbers):
    """Returns when they have taken their places."""
    for number in numbers:
        nodes.start(number)
    wait_until(lambda: len(nodes.status()["settled"]) == len(nodes.backends), "their places", PATIENCE)


@pytest.mark.trial
def test_three_old_hosts_stop_at_once_after_three_new_ones_have_started(tmp_path, monkeypatch):
    with Nodes(tmp_path, *[THREE] * 6) as nodes:
        start(nodes, 0, 1, 2)
        nodes.backends[0].execute([Add("n", 1)])
        start(nodes, 3, 4, 5)
        with monkeypatch.context() as patch, ThreadPoolExecutor(3) as pool:
            patch.setattr(roster, "LEAVE_TIMEOUT", PATIENCE)
            patch.setattr(attachment, "STOP_TIMEOUT", PATIENCE)
            list(pool.map(lambda backend: backend.close(), [nodes.backends.pop(number) for number in range(3)]))
        assert nodes.backends[3].execute([Add("n", 1)])[0].data == 2


@pytest.mark.trial
def test_voter_that_restarts_votes_again_by_itself(tmp_path):
    with Nodes(tmp_path, *[THREE] * 4) as nodes:
        start(nodes, 0, 1, 2)
        start(nodes, 3)
        voters, restarted = nodes.status()["voters"], nodes.id(1)
        nodes.backends.pop(1).close()
        wait_until(lambda: restarted in nodes.status()["learners"], "its vote to be gone", PATIENCE)
        nodes.start(1)
        wait_until(lambda: nodes.status()["voters"] == voters, "its vote to be back", PATIENCE)

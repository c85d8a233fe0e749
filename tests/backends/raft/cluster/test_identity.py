"""Which of two clusters or twins may serve: decisions, without a network."""

import pytest

from dref_django.backends.raft.cluster.identity import Kinship, NodeIdentity, Peer
from dref_django.backends.raft.core.messages import Members


def node(name: str, cluster: str, voters: str, since: int = 0, life: str = "first") -> NodeIdentity:
    """Node ids are single letters."""
    identity = NodeIdentity(name, life, cluster, Members(frozenset(voters)))
    identity.since = since
    return identity


def meet(*nodes: NodeIdentity) -> None:
    """Each probes all, in two rounds."""
    for _ in range(2):
        for one in nodes:
            for address, other in enumerate(nodes):
                one.note(str(address), other.describe())


def stopping(*nodes: NodeIdentity) -> list[bool]:
    meet(*nodes)
    return [bool(each.why_stop()) for each in nodes]


def test_of_single_nodes_that_serve_when_they_meet_only_the_first_goes_on():
    assert stopping(node("a", "A", "a", 2), node("b", "B", "b", 1), node("c", "C", "c", 3)) == [True, False, True]


def test_a_majority_goes_on_beside_a_stray_node_that_has_served_for_longer():
    assert stopping(node("a", "A", "abc", 2), node("b", "A", "abc", 2), node("s", "S", "s", 1)) == [False, False, True]


def test_a_majority_goes_on_beside_one_node_of_a_larger_cluster():
    a, b = node("a", "A", "abc", 2), node("b", "A", "abc", 2)
    a.note("elsewhere", Peer("s", "life", "S", since=1, strength=5))
    assert stopping(a, b) == [False, False]


def test_a_stray_node_stops_for_a_majority_of_which_it_finds_only_one_node():
    stray = node("s", "S", "s", 1)
    stray.note("elsewhere", Peer("a", "life", "A", since=2, strength=2))
    assert stray.why_stop()


def test_a_foreign_node_without_a_majority_stops_nobody():
    assert stopping(node("a", "A", "a", 2), node("s", "S", "stu", 1)) == [False, True]


def test_of_twins_that_serve_when_they_meet_the_later_one_stops():
    assert stopping(node("a", "A", "a", 1), node("a", "A", "a", 2, life="second")) == [False, True]


def test_single_nodes_that_start_together_all_wait_and_so_does_a_new_node():
    nodes = node("a", "A", "a"), node("b", "B", "b"), node("n", "", "")
    meet(*nodes)
    assert all("move its DATA_DIR away" in each.why_wait() for each in nodes)


def test_a_new_node_joins_the_larger_cluster():
    new = node("n", "", "")
    meet(node("s", "S", "s", 1), node("a", "A", "abc", 2), node("b", "A", "abc", 2), new)
    assert not new.why_wait()
    new.begin(3)
    assert new.cluster == "A"


def empty(name: str, cluster: str, voters: str, since: int = 0) -> NodeIdentity:
    identity = node(name, cluster, voters, since)
    identity.has_values = lambda: False
    return identity


def test_a_cluster_without_values_stops_for_a_smaller_and_later_one_that_has_some():
    many = [empty(name, "E", "wxyz", 1) for name in "wxyz"]
    assert stopping(node("a", "A", "a", 2), *many) == [False, True, True, True, True]


def test_a_node_that_is_catching_up_does_not_make_its_cluster_look_empty():
    cluster = node("a", "A", "ab", 2), empty("b", "A", "ab", 2)
    assert stopping(*cluster, node("s", "S", "s", 1)) == [False, False, True]


def test_a_new_node_joins_the_cluster_that_has_values():
    new = empty("n", "", "")
    meet(node("a", "A", "a", 2), empty("x", "E", "xy", 1), empty("y", "E", "xy", 1), new)
    assert not new.why_wait()
    new.begin(3)
    assert new.cluster == "A"


def test_a_founder_learns_the_id_of_its_cluster_from_founders_only():
    founder = node("a", "", "abc")
    assert founder.kinship(Peer("b", "life", "A")) is Kinship.OWN
    assert founder.kinship(Peer("s", "life", "S")) is Kinship.UNKNOWN


@pytest.mark.parametrize("more", [{}, {"cluster": 7, "since": "soon"}], ids=["missing", "other types"])
def test_a_node_without_a_cluster_id_in_its_hello_is_of_the_own_cluster_and_serves(more):
    peer = Peer.of({"node": "b", "role": "node", "address": "b:1", "version": 1, **more})
    assert node("a", "A", "abc").kinship(peer) is Kinship.OWN
    assert peer.since

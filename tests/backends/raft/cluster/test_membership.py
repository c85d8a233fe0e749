"""Which change of members comes next: decisions, without a network. The leader is "a"."""

from dref_django.backends.raft.cluster.membership import MAX_AWAY, MembershipRules, Situation
from dref_django.backends.raft.core.messages import AddLearner, Demote, Members, Promote, Remove
from dref_django.backends.raft.core.ready import PeerStatus, RaftStatus, Role

AWAY, LOST = 20, 100


def peer(*, silent=0, caught_up=True):
    return PeerStatus("replicate", 1, silent, caught_up)


def leader(voters, learners="", pending=False, **peers):
    members = Members(frozenset(voters), frozenset(learners))
    everybody = {node: peers.get(node, peer()) for node in voters + learners if node != "a"}
    return RaftStatus("a", Role.LEADER, 1, "a", 1, 1, 1, 0, members, pending, None, everybody)


def situation(status, reachable, *, preferred="", leaving="", one_off="", voters=5):
    return Situation(
        status, MembershipRules(voters, AWAY, LOST), set(reachable), set(preferred), set(leaving), set(one_off)
    )


def change(status, reachable, **more):
    return situation(status, reachable, **more).next_change()


class TestJoining:
    def test_newcomer_becomes_a_learner_and_then_a_voter(self):
        assert change(leader("abc"), "bcd") == AddLearner("d")
        assert change(leader("abc", "d", d=peer(caught_up=False)), "bcd") is None
        assert change(leader("abc", "d"), "bcd") == Promote("d")

    def test_no_more_voters_than_allowed(self):
        assert change(leader("abcde", "f"), "bcdef") is None

    def test_one_change_at_a_time(self):
        assert change(leader("abc", pending=True), "bcd") is None

    def test_only_a_leader_proposes(self):
        assert change(leader("abc")._replace(role=Role.FOLLOWER), "bcd") is None

    def test_learner_has_its_place_only_when_no_vote_is_free(self):
        assert "d" not in situation(leader("abc", "d"), "bcd").settled()
        assert situation(leader("abc", "d"), "bcd", voters=3).settled() == set("abcd")
        assert "d" not in situation(leader("abc", "d"), "bd", voters=3).settled()
        assert "d" not in situation(leader("abc", "d", d=peer(caught_up=False)), "bcd", voters=3).settled()

    def test_voter_has_its_place_only_when_the_one_that_it_replaces_has_no_vote(self):
        assert "d" in situation(leader("bcda"), "bcd").settled()
        assert "d" not in situation(leader("abcd", pending=True), "bcd").settled()
        assert "d" not in situation(leader("abcd"), "bd").settled()
        assert "d" not in situation(leader("abcd", c=peer(silent=AWAY - 1)), "bcd").settled()
        assert "d" in situation(leader("abd", "c"), "bd").settled()


class TestAway:
    def test_fourth_voter_loses_its_vote_when_it_is_disconnected_or_silent(self):
        assert change(leader("abcd"), "bc") == Demote("d")
        assert change(leader("abcd", d=peer(silent=AWAY)), "bcd") == Demote("d")
        assert change(leader("abcd", d=peer(silent=AWAY - 1)), "bcd") is None

    def test_third_voter_keeps_its_vote_until_a_learner_can_take_it(self):
        assert change(leader("abc", c=peer(silent=LOST)), "b") is None
        assert change(leader("abc", "d", d=peer(caught_up=False)), "bd") is None
        assert change(leader("abc", "d"), "bd") == Promote("d")
        assert change(leader("abcd", "e"), "bde") == Demote("c")

    def test_nothing_is_proposed_that_cannot_be_committed(self):
        assert change(leader("abcde"), "b") is None
        assert change(leader("abc", "d"), "d") is None

    def test_learner_is_removed_after_a_long_time(self):
        assert change(leader("abc", "d", d=peer(silent=LOST - 1)), "bc") is None
        assert change(leader("abc", "d", d=peer(silent=LOST)), "bc") == Remove("d")

    def test_learners_that_are_away_do_not_pile_up(self):
        learners = "defghijklmnopqrstuvwxyz"[: MAX_AWAY + 1]
        assert change(leader("abc", learners, f=peer(silent=5)), "bc") == Remove("f")
        assert change(leader("abc", learners[1:]), "bc") is None


class TestLeaving:
    def test_votes_are_given_up_down_to_three_and_the_leader_is_the_last(self):
        assert change(leader("abcde"), "bcde", leaving="abc") == Demote("b")
        assert change(leader("acde", "b"), "bcde", leaving="abc") == Demote("c")
        assert change(leader("ade", "bc"), "bcde", leaving="abc") is None

    def test_successor_votes_first(self):
        assert change(leader("abc", "d"), "bcd", leaving="a", voters=3) == Promote("d")
        assert change(leader("abcd"), "bcd", leaving="a", voters=3) == Demote("a")

    def test_node_waits_only_if_its_vote_can_go(self):
        assert situation(leader("abcd"), "bcd", leaving="b").should_wait("b")
        assert situation(leader("abc", "d", d=peer(caught_up=False)), "bcd", leaving="b").should_wait("b")
        assert situation(leader("acd", "b", pending=True), "bcd", leaving="b").should_wait("b")
        assert not situation(leader("acd", "b"), "bcd", leaving="b").should_wait("b")
        assert not situation(leader("abc", "d"), "bc", leaving="b").should_wait("b")


class TestSingleVoter:
    def test_stays_alone_until_there_can_be_three(self):
        assert change(leader("a", "b"), "b") is None
        assert change(leader("a", "b"), "b", preferred="ab") is None
        assert change(leader("a", "bc", c=peer(caught_up=False)), "bc") is None
        assert change(leader("a", "bc"), "bc") == Promote("b")
        assert change(leader("ab", "c"), "bc") == Promote("c")

    def test_gets_a_second_one_if_two_are_asked_for(self):
        assert change(leader("a", "b"), "b", voters=2) == Promote("b")

    def test_second_host_is_ready_as_a_learner(self):
        assert situation(leader("a", "b"), "b").settled() == set("ab")

    def test_does_not_wait_for_a_successor_that_gets_no_vote(self):
        assert not situation(leader("a", "b"), "b", leaving="a").should_wait("a")


class TestOneOffCommands:
    def test_add_no_vote(self):
        assert change(leader("a", "bc"), "bc", one_off="bc", preferred="abc") is None
        assert change(leader("a", "bc"), "bc", one_off="c") is None
        assert change(leader("a", "b"), "b", one_off="b", leaving="a", voters=2) is None
        assert change(leader("abc", "d"), "bcd", one_off="d") is None

    def test_stand_in_for_a_missing_voter_if_nobody_else_can(self):
        """So hosts that run nothing but a command of their own can still be replaced one by one."""
        assert change(leader("abc", "d"), "bd", one_off="abd") == Promote("d")
        assert change(leader("abc", "de"), "bde", one_off="d") == Promote("e")

    def test_give_the_vote_back_when_a_host_can_take_it(self):
        assert change(leader("abd", "c"), "bcd", one_off="d", voters=3) == Promote("c")
        assert change(leader("abcd"), "bcd", one_off="d") == Demote("d")

    def test_only_founder_hands_its_vote_over(self):
        ending = {"one_off": "a", "leaving": "a"}
        assert situation(leader("a"), "b", **ending).should_wait("a")
        assert change(leader("a", "b"), "b", **ending) == Promote("b")
        assert situation(leader("ab"), "b", **ending).should_wait("a")
        assert change(leader("ab"), "b", **ending) == Demote("a")

    def test_go_below_three_voters_only_to_save_the_majority_of_a_site(self):
        assert change(leader("abc"), "bc", one_off="c", leaving="c") is None
        assert change(leader("abc"), "b", one_off="b", leaving="b") == Demote("c")
        assert change(leader("abc", "d"), "bd", one_off="b", leaving="b") == Promote("d")
        assert change(leader("abc"), "b", one_off="ab", leaving="b") is None
        assert change(leader("abc"), "b", leaving="b") is None


class TestPreferred:
    def test_learner_that_insists_is_the_first_to_vote(self):
        status = leader("abcd", "ef")
        assert change(status, "bcdef") == Promote("e")
        assert change(status, "bcdef", preferred="f") == Promote("f")
        assert change(leader("abcd", "ef", f=peer(caught_up=False)), "bcdef", preferred="f") == Promote("e")

    def test_node_that_insists_takes_the_place_of_one_that_does_not(self):
        assert change(leader("abcde", "f"), "bcdef", preferred="f") == Promote("f")
        assert change(leader("abcdef"), "bcdef", preferred="bf") == Demote("c")
        assert change(leader("abdef", "c"), "bcdef", preferred="bf") is None

    def test_leader_is_the_last_to_make_room(self):
        assert change(leader("abcde", "f"), "bcdef", preferred="bcdef") == Promote("f")
        assert change(leader("abcdef"), "bcdef", preferred="bcdef") == Demote("a")
        assert change(leader("abcde", "f"), "bcdef", preferred="abcdef") is None, "all insist: first come"

    def test_more_voters_than_allowed_stay_where_nobody_insists(self):
        assert change(leader("abcdef"), "bcdef") is None

"""How an empty node begins: decisions, without a network."""

from random import Random

import pytest

from dref_django.backends.raft.cluster.founding import FoundingDecision, FoundingStep, News, decide, first_members
from dref_django.backends.raft.core.messages import Members

ABC = frozenset("abc")
NOBODY: frozenset[str] = frozenset()


class TestFounding:
    def test_lone_node_founds_alone_when_nobody_else_is_expected(self) -> None:
        assert decide("a", 1, 5, NOBODY, {}) == FoundingDecision(FoundingStep.PROMISE, frozenset("a"))
        assert decide("a", 1, 5, frozenset("a"), {}) == FoundingDecision(FoundingStep.FOUND, frozenset("a"))

    def test_too_few_nodes_wait_and_say_for_how_many(self) -> None:
        decision = decide("a", 3, 5, NOBODY, {"b": News(False, frozenset("ab"))})
        assert (decision.step, decision.why) == (
            FoundingStep.WAIT,
            "for 1 more of the 3 nodes needed to form the cluster",
        )

    def test_nodes_that_do_not_see_each_other_promise_nothing(self) -> None:
        others = {"b": News(False, ABC), "c": News(False, frozenset("ac"))}
        assert decide("a", 3, 5, NOBODY, others).step is FoundingStep.WAIT

    def test_cluster_is_founded_once_all_founders_have_promised_the_same(self) -> None:
        promised = News(False, ABC, ABC, 5)
        assert decide("a", 3, 5, ABC, {"b": promised, "c": News(False, ABC, NOBODY, 5)}).step is FoundingStep.WAIT
        assert decide("a", 3, 5, ABC, {"b": promised, "c": promised}) == FoundingDecision(FoundingStep.FOUND, ABC)

    def test_node_that_meets_a_state_joins_whatever_it_promised(self) -> None:
        others = {"b": News(True), "c": News(False, ABC, ABC, 5)}
        assert decide("a", 3, 5, NOBODY, others).step is FoundingStep.JOIN
        assert decide("a", 3, 5, ABC, others).step is FoundingStep.JOIN

    def test_promise_of_others_is_taken_up_rather_than_another_one_made(self) -> None:
        others = {"b": News(False, ABC, ABC, 5), "c": News(False, ABC), "0": News(False, ABC)}
        assert decide("a", 3, 5, NOBODY, others) == FoundingDecision(FoundingStep.PROMISE, ABC)

    def test_of_more_founders_than_may_vote_the_first_do_and_the_others_learn(self) -> None:
        assert first_members(frozenset("edcba"), 3) == Members(ABC, frozenset("de"))
        assert first_members(ABC, 5) == Members(ABC)

    def test_founders_that_do_not_agree_on_who_votes_wait_and_say_so(self) -> None:
        others = {"b": News(False, ABC, ABC, 1), "c": News(False, ABC, ABC, 2)}
        decision = decide("a", 3, 2, ABC, others)
        assert (decision.step, decision.why) == (
            FoundingStep.WAIT,
            "because VOTERS is 1 at b and 2 here: use one value on all nodes",
        )
        others["b"] = News(False, ABC, ABC, 2)
        assert decide("a", 3, 2, ABC, others).step is FoundingStep.FOUND

    def test_voters_that_are_more_than_founders_need_not_agree(self) -> None:
        others = {node: News(False, ABC, ABC, 3) for node in "bc"}
        assert decide("a", 3, 5, ABC, others).step is FoundingStep.FOUND

    def test_surplus_node_waits_for_the_others(self) -> None:
        others = {node: News(False, frozenset("abcd")) for node in "abc"}
        assert decide("d", 3, 5, NOBODY, others).step is FoundingStep.WAIT

    @pytest.mark.parametrize("promised", [NOBODY, ABC])
    def test_nobody_promises_or_founds_while_an_address_has_not_answered(self, promised: frozenset[str]) -> None:
        others = {node: News(False, ABC, ABC, 5) for node in "bc"}
        decision = decide("a", 3, 5, promised, others, {"old:1": "timed out"})
        assert decision.step is FoundingStep.WAIT
        assert "for an answer from old:1 (timed out)" in decision.why
        assert decide("a", 3, 5, promised, {"b": News(True)}, {"old:1": "timed out"}).step is FoundingStep.JOIN

    def test_torn_promises_are_told(self) -> None:
        decision = decide("a", 2, 5, frozenset("ab"), {"b": News(False, ABC, frozenset("bc"), 5)})
        assert decision.step is FoundingStep.WAIT
        assert "delete its DATA_DIR" in decision.why

    @pytest.mark.parametrize("seed", range(200))
    def test_no_order_of_meetings_founds_two_clusters_with_a_common_node(self, seed: int) -> None:
        """Nodes meet, promise, found and crash in any order, and hear old news of each other."""
        dice = Random(seed)
        nodes = "abcde"[: dice.choice((3, 4, 5))]
        promised: dict[str, frozenset[str]] = dict.fromkeys(nodes, NOBODY)
        founded: dict[str, frozenset[str]] = {}
        heard: dict[str, dict[str, News]] = {node: {} for node in nodes}
        for _ in range(200):
            me, other = dice.sample(nodes, 2)
            heard[me][other] = News(other in founded, frozenset((other, *heard[other])), promised[other], 5)
            if dice.random() < 0.1:
                heard[me].pop(dice.choice(nodes), None)
            if me in founded:
                continue
            decision = decide(me, 3, 5, promised[me], heard[me])
            if decision.step is FoundingStep.PROMISE:
                assert not promised[me]
                promised[me] = decision.nodes
            elif decision.step is FoundingStep.FOUND:
                founded[me] = decision.nodes
        for one in founded.values():
            for other_set in founded.values():
                assert one == other_set or not one & other_set

    def test_news_survive_the_wire_and_nonsense_is_refused(self) -> None:
        news = News(False, ABC, frozenset("ab"), 5)
        assert News.decode(news.encode()) == news
        for garbage in (b"", b"\xc1", b"\x93\x01\x02\x03", b"\x01"):
            with pytest.raises(ValueError, match=r"."):
                News.decode(garbage)

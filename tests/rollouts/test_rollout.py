"""The rules alone: who gets a flag, without a backend, a request or a clock."""

from datetime import UTC, datetime, timedelta
from hashlib import sha256
from typing import Any, cast

import pytest

from dref_django import InvalidValue
from dref_django.rollouts.evaluation import evaluate, places
from dref_django.rollouts.rollout import Decision, Reason, Rollout, Rules, changed
from dref_django.rollouts.visitor import Visitor

NOW = datetime(2026, 5, 1, tzinfo=UTC)
MILLION = 1_000_000


def rollout(**rules: Any) -> Rollout:
    return changed(None, cast("Rules", rules))


def decide(who: Visitor | str, rules: Rollout, name: str = "new-checkout", now: datetime = NOW) -> Decision:
    return evaluate(name, rules, Visitor(who) if isinstance(who, str) else who, lambda: now)


def who_has(rules: Rollout, users: int, name: str = "new-checkout") -> set[int]:
    return {number for number in range(users) if decide(str(number), rules, name).on}


class TestPercent:
    @pytest.mark.trial
    def test_of_a_million_users_nobody_loses_the_flag_as_it_grows(self) -> None:
        """Each stands at one place for ever, and has the flag if that lies below the percentage."""
        standing = [places("new-checkout", str(number))[0] for number in range(MILLION)]
        for percent in (1, 10, 20, 50, 99):
            assert sum(place * 100 < percent for place in standing) / MILLION == pytest.approx(percent / 100, abs=0.005)
            rules = rollout(percent=percent)
            assert all(decide(str(n), rules).on == (standing[n] * 100 < percent) for n in range(0, MILLION, 500))

    def test_flags_choose_independently_of_each_other(self) -> None:
        one, other = (who_has(rollout(percent=50), 20_000, name) for name in ("one", "other"))
        assert len(one & other) / 20_000 == pytest.approx(0.25, abs=0.01)

    def test_is_the_documented_hash(self) -> None:
        place = int(sha256(b"new-checkout:7").hexdigest()[:8], 16) / 2**32 * 100
        assert decide("7", rollout(percent=place + 0.001)).on
        assert not decide("7", rollout(percent=place - 0.001)).on

    def test_needs_something_to_recognise_the_visitor_by(self) -> None:
        assert not decide("", rollout(percent=99)).on
        assert decide("", rollout(percent=100)).on


class TestWho:
    class User:
        is_authenticated = True

        def __init__(self, pk: int, *, is_staff: bool = False) -> None:
            self.pk = pk
            self.is_staff = is_staff

    def visitor(self, pk: int = 1, *, is_staff: bool = False, groups: tuple[str, ...] = (), **more: Any) -> Visitor:
        visitor = Visitor(user=self.User(pk, is_staff=is_staff), attributes=more)
        visitor.groups = frozenset(groups)
        return visitor

    def test_named_ones_get_it_whatever_the_percentage(self) -> None:
        rules = rollout(percent=0, users=[7], groups=["beta"], staff=True)
        assert decide(self.visitor(7), rules).on
        assert decide(self.visitor(groups=("beta", "other")), rules).on
        assert decide(self.visitor(is_staff=True), rules).on
        assert not decide(self.visitor(), rules).on

    def test_attributes(self) -> None:
        rules = rollout(where={"country": ["at", "de"], "plan": "pro"})
        assert decide(self.visitor(country="de", plan="pro"), rules).on
        assert not decide(self.visitor(country="de", plan="free"), rules).on
        assert not decide(self.visitor(country="de"), rules).on

    def test_a_percentage_of_those_who_fit(self) -> None:
        rules = rollout(percent=30, where={"country": "de"})
        fitting = [decide(self.visitor(pk, country="de"), rules).on for pk in range(10_000)]
        assert sum(fitting) == pytest.approx(3000, abs=150)
        assert not any(decide(self.visitor(pk, country="at"), rules).on for pk in range(100))

    def test_from_and_until(self) -> None:
        rules = rollout(percent=100, start=NOW, until=NOW + timedelta(days=1))
        assert not decide("7", rules, now=NOW - timedelta(seconds=1)).on
        assert decide("7", rules).on
        assert not decide("7", rules, now=NOW + timedelta(days=1)).on

    @pytest.mark.parametrize(
        ("rules", "reason"),
        [
            ({"users": 7}, Reason.TARGETING_MATCH),
            ({"percent": 100}, Reason.SPLIT),
            ({"percent": 0}, Reason.SPLIT),
            ({"users": 8}, Reason.DEFAULT),
            ({"percent": 100, "where": {"plan": "pro"}}, Reason.DEFAULT),
        ],
    )
    def test_says_why(self, rules: dict[str, Any], reason: Reason) -> None:
        decision = decide("7", rollout(**rules))
        assert decision.reason is reason
        assert decision.why


class TestVariants:
    def test_have_their_weights_and_stay_as_the_rollout_grows(self) -> None:
        small, large = (rollout(percent=percent, variants={"blue": 1, "green": 3}) for percent in (20, 60))
        given = {number: decide(str(number), small).variant for number in who_has(small, 20_000)}
        assert list(given.values()).count("blue") / len(given) == pytest.approx(0.25, abs=0.02)
        assert all(decide(str(number), large).variant == variant for number, variant in given.items())

    def test_who_has_it_off_has_none(self) -> None:
        assert decide("7", rollout(percent=0, variants={"blue": 1})).variant == ""


class TestRules:
    def test_what_is_left_out_stays(self) -> None:
        first = rollout(percent=10, groups="beta")
        assert changed(first, {"percent": 20}) == Rollout(percent=20, groups=frozenset({"beta"}))

    @pytest.mark.parametrize(
        "rules",
        [{"percent": 101}, {"percent": True}, {"variants": {"blue": 0}}, {"until": datetime(2026, 1, 1)}],  # noqa: DTZ001
    )
    def test_wrong_ones_are_refused(self, rules: dict[str, Any]) -> None:
        with pytest.raises(InvalidValue):
            rollout(**rules)

    def test_unknown_ones_are_named(self) -> None:
        with pytest.raises(TypeError, match="persent"):
            rollout(persent=10)

"""`Flag.roll_out()` and `Flag.on()` on every backend, beside processes that know nothing of rollouts."""

import pytest

from dref_django import DRef, Flag, InvalidValue, transaction
from dref_django.backends import Backend
from dref_django.refs import catalog
from dref_django.rollouts.flag import declared_flags, flag_for, flags_of, on_flag_change
from dref_django.rollouts.rollout import Reason, Rollout
from tests.support.callers import Caller
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.usefixtures("any_backend")


def of_the_release_before(using: str) -> DRef[bool]:
    """A flag as a process has it that knows nothing of rollouts."""
    return DRef("new-checkout", False, type=bool, using=using)


class TestChangingAFlagThatOnlyItsRolloutTurnsOn:
    """A change starts from what `get()` returns. Otherwise a loop of `get()` and `compare_and_set()` never ends."""

    @pytest.fixture
    def checkout(self) -> Flag:
        checkout = Flag("new-checkout")
        checkout.roll_out(percent=100)
        return checkout

    def test_compare_and_set(self, checkout: Flag, call: Caller) -> None:
        assert not call(checkout, "compare_and_set", False, True)
        assert call(checkout, "compare_and_set", True, False)
        assert not checkout.on(7)

    def test_get_and_set(self, checkout: Flag, call: Caller) -> None:
        assert call(checkout, "get_and_set", False)

    def test_edit(self, checkout: Flag) -> None:
        with checkout.edit() as draft:
            draft.value = False
        assert not checkout.on(7)

    def test_in_a_transaction(self, checkout: Flag) -> None:
        with transaction():
            assert checkout.compare_and_set(checkout.get(), False)
        assert not checkout.on(7)

    def test_toggle_after_a_commit(self, checkout: Flag) -> None:
        with transaction():
            checkout.on_commit().toggle()
        assert not checkout.on(7)

    def test_partial_rollout_counts_as_off(self, checkout: Flag) -> None:
        checkout.roll_out(percent=99)
        assert checkout.compare_and_set(False, True)


class TestOneConcept:
    def test_a_plain_flag_is_the_same_for_everybody(self, call: Caller) -> None:
        checkout = Flag("new-checkout")
        assert not call(checkout, "on", 7)
        checkout.set(True)
        assert call(checkout, "on", 7)
        assert call(checkout, "explain", 7).reason is Reason.STATIC

    def test_a_rolled_out_flag_is_off_for_everybody_and_on_for_some(self, call: Caller) -> None:
        checkout = Flag("new-checkout")
        checkout.set(True)
        call(checkout, "roll_out", users=[7])
        assert (call(checkout, "on", 7), call(checkout, "on", 8)) == (True, False)
        assert (call(checkout, "get"), call(checkout, "peek")) == (False, False)

    def test_the_next_step_keeps_what_is_left_out(self, call: Caller) -> None:
        checkout = Flag("new-checkout")
        call(checkout, "roll_out", percent=10, users=[7])
        call(checkout, "roll_out", percent=20)
        assert checkout.rollout.get() == Rollout(percent=20, users=frozenset({"7"}))

    def test_set_suspends_the_rollout_and_delete_resumes_it(self, call: Caller) -> None:
        checkout = Flag("new-checkout")
        checkout.roll_out(users=[7])
        checkout.set(False)
        assert not call(checkout, "on", 7)
        assert call(checkout, "explain", 7).reason is Reason.DISABLED
        checkout.set(True)
        assert call(checkout, "on", 8)
        call(checkout, "delete")
        assert (call(checkout, "on", 7), call(checkout, "on", 8)) == (True, False)

    def test_ends_with_its_rules(self, call: Caller) -> None:
        checkout = Flag("new-checkout")
        checkout.roll_out(users=[7])
        checkout.rollout.delete()
        assert not call(checkout, "on", 7)

    def test_variants_stay_when_it_is_on_for_everybody(self, call: Caller) -> None:
        checkout = Flag("new-checkout")
        checkout.roll_out(percent=100, variants={"blue": 1, "green": 1})
        before = [call(checkout, "variant", number) for number in range(20)]
        assert set(before) == {"blue", "green"}
        checkout.set(True)
        assert [call(checkout, "variant", number) for number in range(20)] == before
        checkout.set(False)
        assert call(checkout, "variant", 7) is None

    def test_one_that_is_on_by_default_is_refused(self, call: Caller) -> None:
        with pytest.raises(InvalidValue, match="default"):
            call(Flag("signup", True), "roll_out", percent=10)

    def test_in_a_transaction(self) -> None:
        checkout = Flag("new-checkout")
        with transaction():
            checkout.roll_out(users=[7])
            assert checkout.on(7)
            with transaction():
                checkout.set(False)
            assert not checkout.on(7)
            checkout.roll_out()
        assert checkout.on(7)


class TestOtherProcesses:
    def test_one_of_the_release_before_reads_off_and_can_switch_it_off(self, peer: str) -> None:
        checkout, old = Flag("new-checkout"), of_the_release_before(peer)
        checkout.set(True)
        assert old.get() is True
        checkout.roll_out(percent=100)
        assert old.get() is False
        wait_until(lambda: not old.peek(), "the notification", PATIENCE)
        assert checkout.on(7)
        old.set(False)
        wait_until(lambda: not checkout.on(7), "the notification", PATIENCE)

    def test_one_of_the_release_before_can_switch_it_on_for_everybody(self, peer: str) -> None:
        checkout, old = Flag("new-checkout"), of_the_release_before(peer)
        checkout.roll_out(users=[7])
        assert not checkout.on(8)
        assert old.update(lambda on: not on)
        wait_until(lambda: checkout.on(8), "the notification", PATIENCE)

    def test_hear_of_every_step(self, peer: str) -> None:
        checkout, elsewhere = Flag("new-checkout"), Flag("new-checkout", using=peer)
        assert not elsewhere.on(7)
        changes: list[Flag] = []
        subscriptions = on_flag_change(changes.append, [elsewhere])
        assert not elsewhere.on(7)
        checkout.roll_out(users=[7])
        wait_until(lambda: elsewhere.on(7) and changes == [elsewhere], "the notification", PATIENCE)
        checkout.set(False)
        wait_until(lambda: not elsewhere.on(7) and len(changes) == 2, "the notification", PATIENCE)
        for subscription in subscriptions:
            subscription.close()


class TestNames:
    def test_the_rules_are_no_ref_of_their_own_to_others(self) -> None:
        Flag("new-checkout").roll_out(percent=10)
        assert [ref.name for ref in catalog.page()[0] if ref.version] == []

    def test_all_flags(self) -> None:
        mine, rolled_out = Flag("new-checkout"), "unknown-here"
        Flag(rolled_out).roll_out(percent=10)
        names = [flag.name for flag in flags_of()]
        assert names == sorted(names)
        assert {mine.name, rolled_out} <= set(names)
        assert mine in declared_flags()

    def test_flags_are_found_by_name(self) -> None:
        mine = Flag("found-by-name")
        Flag("unknown-here").roll_out(users=[7])
        assert flag_for("found-by-name") is mine
        assert flag_for("unknown-here").on(7)


def test_history_names_each_step(any_backend: Backend) -> None:
    checkout = Flag("new-checkout")
    checkout.roll_out(percent=10)
    checkout.roll_out(percent=20)
    assert [(change.old and change.old.percent, change.new.percent) for change in checkout.rollout.history()] == [
        (10, 20),
        (None, 10),
    ]

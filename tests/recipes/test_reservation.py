"""The seats recipe's reservation, and its transaction over several counters, run as printed on every backend."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from dref_django import Counter, OutOfBounds
from dref_django.core.commands import Read
from tests.recipes.manual import example
from tests.recipes.races import at_once
from tests.support.shared_clock import SharedClock

PAGE = "docs/guide/recipes/seats.md"
HOLD = 10 * 60
SEAT = 12


@pytest.fixture
def clock(any_backend, tmp_path):
    any_backend.clock = SharedClock(tmp_path / "clock")
    return any_backend.clock


@pytest.fixture
def shop(clock):
    names = {}
    for function in ("take_sample", "take_samples", "hold"):
        exec(example(PAGE, f"def {function}("), names)  # noqa: S102
    yield SimpleNamespace(**names)
    names.clear()


@pytest.fixture
def after_next_read(monkeypatch, any_backend):
    """Arranges that another thread makes a call, just after the next read of a value."""
    execute = any_backend.execute
    calls = []

    def execute_and_pause(commands, **options):
        replies = execute(commands, **options)
        if calls and isinstance(commands[0], Read) and commands[0].name.startswith("seat:"):
            with ThreadPoolExecutor(1) as other:
                other.submit(calls.pop()).result()
        return replies

    monkeypatch.setattr(any_backend, "execute", execute_and_pause)
    yield calls.append
    assert not calls, "nothing was read"


def test_a_hold_keeps_others_out_until_it_expires(shop, clock):
    assert shop.hold(SEAT, "ann")
    clock.advance(HOLD - 1)
    assert shop.hold(SEAT, "ann"), "a second click"
    assert not shop.hold(SEAT, "bob")
    assert not shop.confirm(SEAT, "bob")
    clock.advance(2)
    assert not shop.confirm(SEAT, "ann")
    assert shop.hold(SEAT, "bob")


def test_a_confirmed_seat_stays_sold(shop, clock):
    assert shop.hold(SEAT, "ann")
    assert shop.confirm(SEAT, "ann")
    shop.release(SEAT, "ann")
    clock.advance(2 * HOLD)
    assert not shop.hold(SEAT, "bob")
    assert shop.confirm(SEAT, "ann"), "a repeated confirmation must not lead to a refund"


def test_only_the_holder_releases_a_seat_for_others(shop):
    assert shop.hold(SEAT, "ann")
    shop.release(SEAT, "bob")
    assert not shop.hold(SEAT, "bob")
    shop.release(SEAT, "ann")
    assert shop.hold(SEAT, "bob")


@pytest.mark.parametrize("step", ["confirm", "release"])
def test_a_hold_that_changes_hands_during_a_step_stays_with_its_new_holder(shop, clock, after_next_read, step):
    def expire_and_hold():
        clock.advance(HOLD + 1)
        assert shop.hold(SEAT, "bob")

    assert shop.hold(SEAT, "ann")
    after_next_read(expire_and_hold)
    assert not getattr(shop, step)(SEAT, "ann")
    assert not shop.hold(SEAT, "cy")
    assert shop.confirm(SEAT, "bob")


def test_a_release_does_not_undo_a_concurrent_confirmation(shop, after_next_read):
    assert shop.hold(SEAT, "ann")
    after_next_read(lambda: shop.confirm(SEAT, "ann"))
    shop.release(SEAT, "ann")
    assert not shop.hold(SEAT, "bob")


def test_each_seat_goes_to_one_of_several_buyers(shop):
    def buy(buyer):
        return [seat for seat in range(5) if shop.hold(seat, buyer) and shop.confirm(seat, buyer)]

    bought = at_once(buy, ["ann", "bob", "cy", "di"])
    assert sorted(seat for seats in bought for seat in seats) == list(range(5))


def samples_left(*flavours):
    return [Counter(f"free-samples:{flavour}", default=50).get() for flavour in flavours]


def test_a_rejected_cart_takes_no_sample(shop):
    Counter("free-samples:mint", default=50).set(0)
    with pytest.raises(OutOfBounds):
        shop.take_samples(["lemon", "mint"])
    assert samples_left("lemon", "mint") == [50, 0]


def test_concurrent_carts_take_all_of_their_samples_or_none(shop):
    def take(flavours):
        try:
            shop.take_samples(flavours)
        except OutOfBounds:
            return False
        return True

    Counter("free-samples:mint", default=50).set(3)
    taken = at_once(take, [["lemon", "mint"], ["mint", "lemon"]] * 3)
    assert sum(taken) == 3
    assert samples_left("lemon", "mint") == [47, 0]

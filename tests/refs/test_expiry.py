"""Values that are gone by themselves."""

from typing import Any

import pytest

from dref_django import Counter, DRef, InvalidValue, transaction
from dref_django.backends import Backend
from dref_django.testing import ManualClock
from tests.fields.shop.models import Article
from tests.support.callers import Caller


@pytest.mark.usefixtures("any_backend")
class TestExpiry:
    def test_value_is_gone_after_its_ttl(self, any_backend: Backend, call: Caller) -> None:
        any_backend.clock = clock = ManualClock()
        ref = DRef("session", "none")
        call(ref, "set", "alive", ttl=30)
        assert call(ref, "peek") == "alive"
        clock.advance(29.9)
        assert call(ref, "get") == call(ref, "peek") == "alive"
        clock.advance(0.1)
        assert call(ref, "get") == call(ref, "peek") == "none"
        assert call(ref, "set_if_absent", "again") is True

    def test_set_clears_the_ttl_and_the_others_keep_it(self, any_backend: Backend, call: Caller) -> None:
        any_backend.clock = clock = ManualClock()
        refs = {name: Counter(name) for name in ("set", "update", "increment", "get_and_set", "compare_and_set")}
        for ref in refs.values():
            call(ref, "set", 1, ttl=30)
        call(refs["set"], "set", 2)
        call(refs["update"], "update", lambda value: value + 1)
        call(refs["increment"], "increment")
        call(refs["get_and_set"], "get_and_set", 2)
        call(refs["compare_and_set"], "compare_and_set", 1, 2)
        assert {call(ref, "get") for ref in refs.values()} == {2}
        clock.advance(31)
        assert [name for name, ref in refs.items() if call(ref, "get") == 2] == ["set"]

    def test_expire_sets_and_clears_the_ttl(self, any_backend: Backend, call: Caller) -> None:
        any_backend.clock = clock = ManualClock()
        ref = Counter("kept")
        assert call(ref, "expire", 10) is False
        call(ref, "set", 1)
        assert call(ref, "expire", 10) is True
        assert call(ref, "expire", None) is True
        clock.advance(11)
        assert call(ref, "get") == 1
        call(ref, "expire", 10)
        clock.advance(10)
        assert call(ref, "get") == 0

    @pytest.mark.parametrize("ttl", [0, -1, "ten", True, float("nan"), float("inf"), 2**31])
    def test_ttl_is_a_positive_number_of_seconds(self, call: Caller, ttl: Any) -> None:
        with pytest.raises(InvalidValue, match="ttl must be a positive number of seconds"):
            call(Counter("odd"), "set", 1, ttl=ttl)


REPLACEMENTS = {"compare_and_set": ("held", "sold"), "get_and_set": ("sold",)}


@pytest.fixture
def clock(any_backend: Backend) -> ManualClock:
    any_backend.clock = clock = ManualClock()
    return clock


@pytest.fixture
def seat(clock: ManualClock) -> DRef[str]:
    seat = DRef("seat", "")
    seat.set("held", ttl=30)
    return seat


@pytest.mark.parametrize("method", REPLACEMENTS)
class TestReplacing:
    def test_value_that_expires_needs_a_ttl(self, seat, call, method):
        with pytest.raises(InvalidValue, match="expires in 30 s, so replacing its value needs ttl="):
            call(seat, method, *REPLACEMENTS[method])
        assert seat.get() == "held"

    def test_ttl_decides_when_the_new_value_expires(self, clock, call, method):
        seats = {ttl: DRef(f"seat:{ttl}", "") for ttl in ("keep", "1m", None)}
        for ttl, seat in seats.items():
            seat.set("held", ttl=30)
            assert call(seat, method, *REPLACEMENTS[method], ttl=ttl)
        for expected in (["sold", "sold", "sold"], ["", "sold", "sold"], ["", "", "sold"]):
            assert [seat.get() for seat in seats.values()] == expected
            clock.advance(31)

    def test_expiry_that_the_local_copy_lacks_is_noticed(self, seat, method):
        seat.set("held")
        assert seat.peek() == "held"
        seat.expire(30)
        with pytest.raises(InvalidValue, match="needs ttl="):
            getattr(seat, method)(*REPLACEMENTS[method])

    def test_in_a_transaction(self, seat, clock, method):
        replace = getattr(seat, method)
        with pytest.raises(InvalidValue, match="needs ttl="), transaction():
            replace(*REPLACEMENTS[method])
        with transaction():
            seat.set("held", ttl=10)
            with pytest.raises(InvalidValue, match="expires in 10 s"):
                replace(*REPLACEMENTS[method])
            replace(*REPLACEMENTS[method], ttl=None)
        clock.advance(60)
        assert seat.get() == "sold"


def test_only_a_replacement_of_a_live_value_needs_a_ttl(seat, clock):
    assert not seat.compare_and_set("held by another", "sold")
    assert seat.update(str.upper) == "HELD"
    clock.advance(31)
    assert seat.compare_and_set("", "sold")
    assert seat.get_and_set("refunded") == "sold"


def test_counter_takes_a_ttl_too(clock):
    hits = Counter("hits")
    hits.increment(5, ttl=30)
    assert hits.get_and_set(1, ttl=None) == 5
    clock.advance(31)
    assert hits.get() == 1


def test_replacement_after_a_commit(seat, clock):
    with transaction(), pytest.raises(InvalidValue, match="ttl must be"):  # before the commit
        seat.on_commit().compare_and_set("held", "sold", ttl="soon")
    with pytest.raises(InvalidValue, match="needs ttl="), transaction():
        seat.on_commit().compare_and_set("held", "sold")
    with transaction():
        seat.on_commit().compare_and_set("held", "sold", ttl=None)
    clock.advance(31)
    assert seat.get() == "sold"


@pytest.mark.django_db
def test_ref_of_a_row(clock):
    article = Article.objects.create()
    article.label.set("held", ttl=30)
    article.views.increment(5, ttl=30)
    with pytest.raises(InvalidValue, match="needs ttl="):
        article.label.compare_and_set("held", "sold")
    assert article.label.compare_and_set("held", "sold", ttl=None)
    assert article.views.get_and_set(1) == 5
    clock.advance(31)
    assert (article.label.get(), article.views.get()) == ("sold", 0)

"""A log keeps what its consumer declares, unless a writer has declared otherwise."""

import pytest

from dref_django import Log
from dref_django.logs.bounds import DEFAULT, Bounds
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import billing, host, until
from tests.management.conftest import dref

MILLION = Bounds(keep=1_000_000)


def drain():
    assert dref("consume", "--drain").code == 0


def stored_bounds():
    return Log("orders").info().bounds


@pytest.mark.parametrize("earlier", [[], [1]])
def test_consumers_limits_replace_the_default(every_backend, earlier):
    writer = filled(Log("orders"), earlier)
    bill = billing(Log("orders", keep=1_000_000))
    drain()
    writer.append(2)
    drain()
    assert stored_bounds() == MILLION
    assert bill.handled == [*earlier, 2]


@pytest.mark.usefixtures("dref_isolated")
class TestInMemory:
    @pytest.mark.trial
    @pytest.mark.parametrize("limits", [{"keep": 1_000_000}, {"max_bytes": 50_000_000}])
    def test_backlog_beyond_the_default_is_kept(self, limits):
        orders = Log("orders", **limits)
        billing(orders)
        drain()
        filled(Log("orders"), range(12_000))
        assert len(orders.read()) == 12_000

    @pytest.mark.parametrize("limits", [{"keep": 100}, {"keep": 5_000_000}, {"ttl": "30d"}])
    def test_writers_limits_stay(self, limits):
        declared = filled(Log("orders", **limits), [1]).info().bounds
        billing(Log("orders", keep=1_000_000))
        drain()
        assert stored_bounds() == declared

    def test_writer_that_has_lowered_its_limit_to_the_default_keeps_it(self):
        Log("orders", keep=1_000_000).append(1)
        filled(Log("orders", keep=DEFAULT.keep), range(1000))
        billing(Log("orders", keep=1_000_000))
        drain()
        assert stored_bounds() == DEFAULT

    @pytest.mark.parametrize("limits", [{"keep": 100}, {"max_bytes": 100_000}])
    def test_consumer_that_needs_less_takes_nothing_from_other_readers(self, limits):
        Log("orders").append(1)
        billing(Log("orders", **limits))
        drain()
        assert stored_bounds() == DEFAULT

    @pytest.mark.parametrize("earlier", [[], [0]], ids=["before its log", "after its log"])
    def test_limit_in_bytes_is_stored(self, earlier):
        filled(Log("orders"), earlier)
        billing(Log("orders", max_bytes=50_000_000))
        drain()
        Log("orders").append(1)
        assert stored_bounds() == Bounds(max_bytes=50_000_000)

    def test_running_consumer_stores_its_limits_again_after_the_log_was_deleted(self):
        bill = billing(Log("orders", keep=1_000_000))
        writer = filled(Log("orders"), [1])
        with host():
            until(lambda: bill.handled == [1])
            writer.delete()
            writer.append(2)
            until(lambda: stored_bounds() == MILLION)

    def test_trim_stores_a_later_change(self):
        billing(Log("orders", keep=50_000))
        drain()
        Log("orders", keep=1_000_000).trim()
        assert stored_bounds() == MILLION

    def test_log_that_a_consumer_has_created_does_not_prevent_a_restore(self, tmp_path):
        file = str(tmp_path / "refs.dref")
        orders = filled(Log("orders", keep=1_000_000), [1])
        assert dref("backup", file).code == 0
        orders.delete()
        bill = billing(orders)
        drain()
        assert dref("restore", file).code == 0
        drain()
        assert bill.handled == [1]

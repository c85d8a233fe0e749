"""A transaction that reads many refs has a linear cost, and lets nothing out that came from inconsistent values."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest

from dref_django import Conflict, Counter, Unavailable, transaction
from dref_django.backends import Backend, get_backend
from dref_django.refs import unit_of_work
from dref_django.testing import isolate
from tests.refs.transactions.others import Calls, elsewhere


class Unbalanced(Exception):
    pass


@pytest.fixture
def backend() -> Iterator[Backend]:
    with isolate():
        yield get_backend()


def test_each_further_ref_costs_two_commands(backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = Calls(backend, monkeypatch)

    def commands(size: int) -> int:
        calls.sent.clear()
        with transaction():
            for number in range(size):
                Counter(f"account.{number}").increment()
        return sum(map(len, calls.sent))

    assert commands(220) - commands(120) == 2 * 100


class Accounts:
    """Three accounts whose sum is always 0."""

    def __init__(self, transfers: int) -> None:
        self.first, self.second, self.last = (Counter(name) for name in ("first", "second", "last"))
        self.transfers = transfers

    def total(self) -> int:
        """Adds them up, while another writer makes one of the remaining transfers."""
        total = self.first.get() + self.second.get()
        if self.transfers:
            self.transfers -= 1
            elsewhere(transaction(lambda: (self.first.decrement(), self.last.increment())))
        return total + self.last.get()

    def audit(self) -> None:
        if self.total():
            raise Unbalanced


@pytest.fixture
def two_checked_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unit_of_work, "CHECKED_READS", 2)


@pytest.mark.usefixtures("any_backend", "two_checked_reads")
def test_inconsistent_values_give_no_result_change_or_exception() -> None:
    assert transaction(Accounts(transfers=1).total)() == 0
    transaction(Accounts(transfers=1).audit)()
    report, accounts = Counter("report", default=-1), Accounts(transfers=1)
    transaction(lambda: report.set(accounts.total()))()
    assert report.get() == 0


@pytest.mark.usefixtures("backend", "two_checked_reads")
class TestReadsThatAreCheckedAtTheEnd:
    @pytest.mark.parametrize("body", [Accounts.total, Accounts.audit])
    def test_block_raises_conflict(self, body: Any) -> None:
        with pytest.raises(Conflict, match="'first'"), transaction():
            body(Accounts(transfers=1))

    @pytest.mark.parametrize("body", [Accounts.total, Accounts.audit])
    async def test_async_block_raises_conflict(self, body: Any) -> None:
        with pytest.raises(Conflict, match="'first'"):
            async with transaction():
                await asyncio.to_thread(body, Accounts(transfers=1))

    def test_reads_of_a_failed_inner_block_are_checked(self) -> None:
        with pytest.raises(Conflict, match="'first'"), transaction(), suppress(Unbalanced), transaction():
            Accounts(transfers=1).audit()

    def test_exception_from_consistent_values_is_raised(self) -> None:
        accounts = Accounts(transfers=0)
        accounts.last.set(1)
        with pytest.raises(Unbalanced):
            transaction(accounts.audit)()

    @pytest.mark.parametrize("error", [KeyboardInterrupt, Unavailable])
    def test_interruption_or_outage_is_raised_at_once(self, error: type[BaseException]) -> None:
        def body() -> None:
            Accounts(transfers=1).total()
            raise error

        with pytest.raises(error):
            transaction(body)()

    def test_exception_stays_if_the_check_fails(self, backend: Backend, monkeypatch: pytest.MonkeyPatch) -> None:
        def refuse(*_: object) -> None:
            raise Unavailable

        def body() -> None:
            Accounts(transfers=0).total()
            monkeypatch.setattr(backend, "send", refuse)
            raise Unbalanced

        with pytest.raises(Unbalanced):
            transaction(body)()

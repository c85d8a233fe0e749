"""Tests `Take`, the command behind limits. Skipped for a backend that does not say that it `supports` it."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from dref_django.backends import Backend
from dref_django.core.commands import (
    MAX_LIMIT,
    MAX_PERIOD,
    Data,
    Delete,
    Find,
    Patch,
    Read,
    Reply,
    Status,
    Take,
    Window,
    Write,
)

from .batches import op
from .contract import NOW, SECOND, Client, Contract
from .listener import Listener

MILLISECOND = 1000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
START = NOW - NOW % HOUR + HOUR
"""The time at which these tests start: a full hour, which also begins a sixteenth of a minute and of an hour."""

needs_take = pytest.mark.usefixtures("with_take")  # on the class, it would reach all tests of the suite


def passed(remaining: int) -> Reply:
    return Reply(Status.APPLIED, remaining)


def refused(remaining: int, wait: int) -> Reply:
    return Reply(Status.OVERFLOW, remaining, left=wait)


def stored(*triples: tuple[int, int, int]) -> bytes:
    """Returns the bytes that a rate limit stores for (period, end, count) triples. Pass both times in microseconds."""
    return b"[%b]" % b",".join(b"%d,%d,%d" % (period // 1000, end // 1000, count) for period, end, count in triples)


class TakeContract(Contract):
    @pytest.fixture
    def with_take(self, backend: Backend) -> None:
        if not backend.supports(Take):
            pytest.skip("the backend lacks Take, so it has no limits")

    @needs_take
    def test_take_counts_up_to_the_limit(self, client: Client, name: str) -> None:
        take = Take(name, 1, (Window(MINUTE, 3),))
        replies = [client(take, now=START) for _ in range(4)]
        assert replies == [passed(2), passed(1), passed(0), refused(0, MINUTE + MILLISECOND)]

    @needs_take
    def test_take_passes_after_the_wait_and_no_earlier(self, client: Client, name: str) -> None:
        take, free = Take(name, 1, (Window(MINUTE, 1),)), START + MINUTE + MILLISECOND
        client(take, now=START + 999)
        assert client(take, now=START + 1234) == refused(0, free - START - 1234)
        assert client(take, now=free - 1) == refused(0, 1)
        assert client(take, now=free) == passed(0)

    @needs_take
    def test_take_waits_until_its_whole_cost_fits(self, client: Client, name: str) -> None:
        windows = (Window(MINUTE, 10),)
        for second in (0, 10, 20):
            client(Take(name, 3, windows), now=START + second * SECOND)
        for cost, seconds in ((2, 30), (4, 30), (5, 40), (10, 50)):
            wait = seconds * SECOND + MILLISECOND
            assert client(Take(name, cost, windows), now=START + 30 * SECOND) == refused(1, wait)
        assert client(Take(name, 1, windows), now=START + 30 * SECOND) == passed(0)

    @needs_take
    def test_take_that_one_window_refuses_changes_nothing(self, client: Client, name: str) -> None:
        take, later = Take(name, 2, (Window(HOUR, 5), Window(MINUTE, 2))), START + 2 * MINUTE
        assert client(take, now=START) == passed(0)
        before = client(Read(name), now=START)
        assert client(take, now=START) == refused(0, MINUTE + MILLISECOND)
        assert client(Read(name), now=START) == before
        assert client(take, now=later) == passed(0)
        assert client(take, now=later) == refused(0, HOUR + MILLISECOND), "the longer of both waits"
        assert client(take, now=later + 2 * MINUTE) == refused(1, HOUR - 2 * MINUTE + MILLISECOND)

    @needs_take
    def test_take_stores_one_triple_per_sixteenth(self, client: Client, name: str) -> None:
        take, end = Take(name, 1, (Window(MINUTE, 9),)), START + MINUTE
        for after in (0, 3748, 3749):
            client(take, now=START + after * MILLISECOND)
        now, data = START + 3749 * MILLISECOND, stored((MINUTE, end + 3749_000, 2), (MINUTE, end + 3750_000, 1))
        assert client(Read(name), now=now) == Reply(Status.APPLIED, data, now, end + 7500_000 - now, True)
        client(take, now=end + 3749_000)
        assert client.data(name, now=end + 3749_000) == stored(
            (MINUTE, end + 3750_000, 1), (MINUTE, end + MINUTE + 3750_000, 1)
        )

    @needs_take
    def test_take_leaves_an_entry_that_expires(self, client: Client, name: str) -> None:
        client(Take(name, 1, (Window(HOUR, 1), Window(MINUTE, 1))), now=START)
        deadline = START + HOUR + HOUR // 16
        assert client(Read(name), now=deadline - 1).left == 1
        assert client.data(name, now=deadline) is None

    @needs_take
    def test_take_with_another_limit_goes_by_what_was_taken(self, client: Client, name: str) -> None:
        client(Take(name, 5, (Window(MINUTE, 5),)), now=START)
        assert client(Take(name, 1, (Window(MINUTE, 2),)), now=START) == refused(0, MINUTE + MILLISECOND)
        assert client(Take(name, 1, (Window(MINUTE, 9),)), now=START) == passed(3)

    @needs_take
    def test_take_keeps_the_counts_of_other_periods(self, client: Client, name: str) -> None:
        hourly = Take(name, 1, (Window(HOUR, 1),))
        client(hourly, now=START)
        assert client(Take(name, 1, (Window(MINUTE, 2),)), now=START) == passed(1)
        assert client.data(name, now=START) == stored(
            (HOUR, START + HOUR + 1000, 1), (MINUTE, START + MINUTE + 1000, 1)
        )
        assert client(hourly, now=START + 30 * MINUTE) == refused(0, 30 * MINUTE + MILLISECOND)

    @needs_take
    def test_take_forgets_nothing_when_the_clock_is_set_back(self, client: Client, name: str) -> None:
        take = Take(name, 1, (Window(MINUTE, 2),))
        client(take, now=START + HOUR)
        assert client(take, now=START) == passed(0)
        assert client(Read(name), now=START).version == START + HOUR + 1
        assert client(take, now=START) == refused(0, MINUTE + MILLISECOND), "not for an hour"
        assert client(take, now=START - HOUR) == refused(0, HOUR + MINUTE + MILLISECOND)

    @needs_take
    def test_take_is_exact_at_its_bounds(self, client: Client, name: str) -> None:
        windows = (Window(MAX_PERIOD, MAX_LIMIT), Window(MILLISECOND, MAX_LIMIT))
        assert client(Take(name, 1, windows), now=START) == passed(MAX_LIMIT - 1)
        assert client(Take(name, MAX_LIMIT, windows), now=START) == refused(MAX_LIMIT - 1, MAX_PERIOD + MILLISECOND)
        assert client(Take(name, MAX_LIMIT - 1, windows), now=START) == passed(0)
        assert client.data(name, now=START) == stored(
            (MAX_PERIOD, START + MAX_PERIOD + 1000, MAX_LIMIT), (MILLISECOND, START + 2000, MAX_LIMIT)
        )

    @needs_take
    def test_take_refuses_other_values(self, client: Client, name: str) -> None:
        others: list[Data] = [7, b"", b"[]", b"text", b"\xff\0", b"[1,2]", b"[1,2,3,4]", b"[1, 2, 3]", b"[1,2,3]\n"]
        others += [b"[0,2,3]", b"[1,2,-3]", b"[1,2,03]", b"[1,2,3.5]", b"[1,2,3,]", b"[1,2,%d]" % (MAX_LIMIT + 1)]
        for data in others:
            version = client(Write(name, data)).version
            assert client(Take(name, 1, (Window(MINUTE, 1),))) == Reply(Status.WRONG_KIND, data, version, None, True)

    @needs_take
    def test_take_goes_on_with_a_restored_entry(self, client: Client, name: str) -> None:
        client(Write(name, stored((MINUTE, START + SECOND, 2))), now=START)
        assert client(Take(name, 1, (Window(MINUTE, 3),)), now=START) == passed(0)
        assert client(Read(name), now=START).left == MINUTE + MINUTE // 16

    @needs_take
    def test_take_begins_anew_after_a_delete(self, client: Client, name: str) -> None:
        take = Take(name, 1, (Window(MINUTE, 1),))
        client(take)
        deleted = client(Delete(name, op=op(1)))
        assert deleted.existed
        assert client(take) == passed(0)
        assert client(Find(name, op(1))).version == deleted.version

    @needs_take
    def test_take_is_not_told(self, client: Client, listener: Listener, name: str) -> None:
        listener.subscribe(name)
        client(Take(name, 1, (Window(MINUTE, 1),)))
        version = client(Delete(name)).version
        assert [notice.patch for notice in listener.wait_for_version(name, version)] == [Patch.GONE]

    @needs_take
    def test_take_is_alone_in_its_batch(self, client: Client, names: list[str]) -> None:
        with pytest.raises(ValueError, match="Take must be alone"):
            client.batch([Read(names[0]), Take(names[1], 1, (Window(MINUTE, 1),))])

    @needs_take
    def test_takes_at_once_pass_exactly_up_to_the_limit(self, backend: Backend, peer: Backend, name: str) -> None:
        take = Take(name, 1, (Window(HOUR, 25),))
        with ThreadPoolExecutor(4) as pool:
            replies = list(pool.map(lambda each: each.execute([take])[0], [backend, peer] * 30))
        assert sorted(reply for reply in replies if reply.status is not Status.OVERFLOW) == [*map(passed, range(25))]

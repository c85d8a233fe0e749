"""What a log keeps, what a reader who is behind gets, and what a deploy with other bounds does."""

import random
from datetime import timedelta

import pytest

from dref_django import Log, Unavailable, backends
from dref_django.core.commands import Delete, Expire, Read, Write
from dref_django.logs import catalog, rotation, writing
from dref_django.logs.events import origin
from dref_django.logs.pages import PAGE_SIZE, log_of, open_name, page_name
from dref_django.refs import catalog as refs
from tests.logs.conftest import GAP, entries, filled, seen
from tests.support.effort import repeats

pytestmark = pytest.mark.usefixtures("clock")

WEEK = timedelta(days=7, seconds=1)


def large(*numbers):
    """Values of which each fills a page."""
    return [f"{number:5000}" for number in numbers]


def stored_bytes(log="orders"):
    return sum(row.size for row in entries(log))


@pytest.fixture
def batches(clock, monkeypatch):
    executed = []
    monkeypatch.setattr(backends.get_backend(), "observers", (executed.append,))
    return executed


def test_readers_get_exactly_the_last_events_that_keep_names():
    log = Log("orders", keep=3)
    positions = [log.append(number) for number in range(1, 11)]
    assert seen(log.read()) == seen(log.read(last=5)) == seen(log.read(after=positions[6])) == [8, 9, 10]
    assert seen(log.read(after=positions[5])) == [GAP, 8, 9, 10]
    assert [event.position for event in log.read(after=positions[5], limit=1)] == [positions[6]]
    assert (log.info().first, log.info().count) == (positions[7], 3)


def test_a_log_without_bounds_has_the_stored_ones_or_the_default():
    assert str(filled(Log("new"), [1]).info().bounds) == "keep=10000"
    filled(Log("orders", keep=50_000, ttl=60), large(1))
    assert str(filled(Log("orders"), large(2, 3)).info().bounds) == "keep=50000, ttl=60"
    assert all(row.left for row in entries("orders"))


@pytest.mark.parametrize("seed", range(repeats(12)))
def test_a_random_history_gives_what_a_list_gives(clock, seed):
    dice = random.Random(seed)
    keep, ttl = dice.choice([1, 40, 700, 10**6]), dice.choice([None, 100])
    log, past, cleared = Log("orders", keep=keep, ttl=ttl), [], 0
    for _ in range(40):
        for _ in range(dice.choice([0, 1, 3, 150])):
            value = [len(past), "x" * dice.choice([0, 0, 0, 60, 60, dice.randrange(9000)])]
            past.append((log.append(value), clock.monotonic(), value))
        clock.advance(dice.choice([0, 1, 30, 99]))
        log._run(writing.keep_alive(log._bind()))
        if dice.random() < 0.05:
            log.clear()
            cleared = len(past)
        kept = [value for _, at, value in past[cleared:][-keep:] if not ttl or clock.monotonic() - at < ttl]
        assert seen(log.read()) == seen(catalog.undeclared("orders").read()) == kept
        assert seen(log.read(last=50)) == kept[-50:]
        assert log.info().count == len(kept)
        for position, _, _ in dice.choices(past, k=3) + past[-len(kept) - 1 :][:1] if past else ():
            later = [value for value in kept if value[0] >= position.number]
            missed = len(later) < len(past) - position.number or position.number <= cleared
            limit = dice.choice([None, 1, 30])
            assert seen(log.read(after=position, limit=limit)) == ([GAP] * missed + later)[:limit]


@pytest.mark.parametrize("max_bytes", [1000, 200_000])
def test_the_events_never_take_more_than_max_bytes(max_bytes):
    log, dice, page = Log("orders", max_bytes=max_bytes), random.Random(1), min(PAGE_SIZE, max_bytes // 8)
    for number in range(300):
        log.append(bytes(dice.randrange(page // 2)))
        info = log.info()
        assert info.bytes <= max_bytes
        assert info.count == number + 1 or info.bytes > max_bytes - 2 * page
    assert info.bytes == sum(event.size + 21 for event in log.read())
    assert info.count < 300
    log.append(bytes(max_bytes - 30))
    assert log.info().count == 1


def test_old_pages_and_their_index_are_removed():
    log = filled(Log("orders", keep=100), ["x" * 100] * 3000)
    assert stored_bytes() < 100 * 124 + 2 * PAGE_SIZE
    assert len(entries("orders")) <= 5
    log.clear()
    assert len(entries("orders")) == 1


def test_clear_removes_more_pages_than_one_batch_does_and_nothing_else():
    log = filled(Log("orders"), large(*range(600)))
    other = entries("orders")[0].name.replace("open", "consumer:billing")
    backends.get_backend().execute([Write(other, 1)])
    log.clear()
    assert (len(entries("orders")), log.info().bytes) == (2, 0)
    log.delete()
    assert [row.name for row in entries("orders")] == [other]


def test_a_cleared_log_without_a_ttl_keeps_its_numbers_and_logs_nothing(clock, caplog):
    rotation._warn_of_less.cache_clear()
    log = filled(Log("orders"), "ab")
    log.clear()
    clock.advance(WEEK)
    assert (log.append("c").number, caplog.messages) == (3, [])


def test_the_entries_of_a_log_are_no_refs():
    filled(Log("orders"), large(1, 2))
    assert {log_of(row.name) for row in entries("orders")} == {"orders"}
    assert not [ref for ref in refs.page("dref.")[0] if "orders" in ref.name]


def test_no_request_grows_with_the_log(batches):
    log = Log("orders", keep=1200)

    def most_bytes_and_commands(work):
        batches.clear()
        work()
        replies = [reply for batch in batches for reply in batch.replies]
        return max(len(reply.data) for reply in replies if isinstance(reply.data, bytes)), len(replies)

    positions = [log.append(value) for value in large(*range(1300))]
    for work in (
        lambda: log.append(*large(0)),
        lambda: log.read(after=positions[600], limit=1),
        lambda: log.read(limit=1),
        lambda: log.read(last=2),
        log.info,
    ):
        size, commands = most_bytes_and_commands(work)
        assert size < 20_000
        assert commands <= 9


class TestAge:
    def test_old_events_are_not_returned_and_leave_a_gap_though_none_follows(self, clock):
        log = Log("orders", ttl=timedelta(hours=1))
        first, second = log.append(1), log.append(2)
        clock.advance(3599)
        assert seen(log.read()) == [1, 2]
        clock.advance(1)
        assert (log.read(), log.read(after=second), log.info().count) == ([], [], 0)
        (gap,) = log.read(after=first)
        assert (gap.gap, gap.position) == (True, second)

    def test_a_quiet_log_vanishes_and_its_positions_give_a_gap(self, clock):
        log = filled(Log("orders", ttl=3600), large(1, 2))
        position = log.info().last
        clock.advance(2 * 3660)
        assert entries("orders") == catalog.stored_names() == []
        (gap,) = log.read(after=position)
        filled(log, "abc")
        assert seen(log.read(after=position)) == [GAP, *"abc"]
        assert seen(log.read(after=gap.position)) == [*"abc"]

    def test_a_reader_of_a_log_that_was_still_absent_learns_that_events_may_have_come_and_gone(self, clock):
        log = Log("orders", ttl=3600)
        start = log.info().last
        clock.advance(7000)
        assert seen(filled(log, "a").read(after=start)) == ["a"]
        log.delete()
        clock.advance(59)
        start = log.info().last
        filled(log, "b")
        clock.advance(2 * 3660)
        (gap,) = log.read(after=start)
        assert seen(filled(log, "c").read(after=start)) == [GAP, "c"]
        assert seen(log.read(after=gap.position)) == ["c"]

    def test_a_reader_from_the_very_start_gets_no_gap(self):
        assert seen(filled(Log("orders", ttl=3600), "a").read(after=origin("orders"))) == ["a"]

    def test_an_append_to_a_restored_page_that_expires_soon_renews_it(self, clock):
        log = filled(Log("orders", ttl=3600), "ab")
        backends.get_backend().execute([Expire(open_name("orders"), 5_000_000)])
        log.append("c")
        clock.advance(3599)
        assert seen(log.read()) == [*"abc"]

    def test_an_append_succeeds_though_that_renewal_fails(self, monkeypatch, caplog):
        def away(*_):
            raise Unavailable("away")

        log = filled(Log("orders", ttl=3600), "ab")
        backends.get_backend().execute([Expire(open_name("orders"), 5_000_000)])
        monkeypatch.setattr(rotation.Rotation, "attempt", away)
        assert log.append("c").number == 3
        assert "may expire early" in caplog.text

    @pytest.mark.parametrize("pause", [59, 3599, 3661, 7319])
    @pytest.mark.parametrize("writer", ["the same", "a new one", "one without bounds"])
    def test_each_event_lives_for_the_whole_ttl(self, clock, pause, writer):
        log = filled(Log("orders", ttl=3600), ["first"])
        for number in range(3):
            clock.advance(pause)
            {"the same": log, "a new one": Log("orders", ttl=3600)}.get(writer, Log("orders")).append(number)
        clock.advance(3599)
        assert seen(log.read(last=1)) == [2]
        assert catalog.stored_names() == ["orders"]

    def test_a_slow_log_does_not_store_old_events_for_ever(self, clock):
        log = filled(Log("orders", ttl=3600), ["x" * 4000])
        for number in range(11):
            clock.advance(1000)
            log.append(number)
        assert stored_bytes() < 1000

    def test_the_usual_append_is_one_request(self, batches):
        log = filled(Log("orders", ttl=3600), range(2))
        batches.clear()
        filled(log, range(10))
        assert len(batches) == 10

    def test_a_long_expired_stretch_is_skipped_in_few_requests(self, clock, batches):
        log = Log("orders", ttl=3600)
        first = log.append(0)
        filled(log, [0] * 12_000)
        clock.advance(1800)
        filled(log, range(500))
        clock.advance(1801)
        batches.clear()
        assert seen(log.read(after=first)) == [GAP, *range(500)]
        assert len(batches) < 12
        filled(log, large(1, 2))
        assert log.info().count == 502

    def test_a_writer_whose_clock_is_ahead_removes_nothing(self, clock, monkeypatch):
        log, ahead = filled(Log("orders", ttl=3600), large(1, 2)), Log("orders", ttl=3600)
        monkeypatch.setattr(ahead._bind(), "now", lambda: clock.now() + 10**11)
        filled(ahead, large(3, 4))
        assert seen(log.read()) == large(1, 2, 3, 4)


class TestLostState:
    @pytest.mark.parametrize("later", [[], ["x"], [*"xyz"], large(*range(5))])
    def test_a_log_that_was_set_back_gives_a_gap_and_then_all_it_has(self, later):
        log = filled(Log("orders"), large(1, 2))
        earlier = backends.get_backend().copy()
        position = filled(log, "ab").info().last
        backends.install("default", earlier)
        assert seen(filled(log, later).read(after=position)) == [GAP, *large(1, 2), *later]

    def test_a_missing_page_is_a_gap_in_the_middle(self):
        log = filled(Log("orders"), large(1, 2, 3))
        backends.get_backend().execute([Delete(page_name("orders", 2))])
        assert seen(log.read()) == [*large(1), GAP, *large(3)]

    def test_a_page_of_another_history_is_read_once_between_gaps(self):
        backend, log = backends.get_backend(), filled(Log("orders"), large(7, 8, 9))
        (other,) = backend.execute([Read(page_name("orders", 2))])
        log.delete()
        filled(log, large(1, 2, 3))
        backend.execute([Write(page_name("orders", 2), other.data)])
        assert seen(log.read(limit=9)) == [*large(1), GAP, *large(8), GAP, *large(3)]

    def test_pages_that_have_lost_their_open_page_do_not_come_back(self):
        log = filled(Log("orders"), large(*range(6)))
        backends.get_backend().execute([Delete(entries("orders")[0].name)])
        assert seen(filled(log, large(7, 8, 9)).read()) == large(7, 8, 9)


class TestDeploys:
    @pytest.mark.parametrize("less", [{"keep": 2}, {"max_bytes": 12_000}, {"ttl": 1}])
    def test_lower_bounds_are_reported_and_can_be_undone_for_a_week(self, clock, caplog, less, request):
        name = request.node.name[-20:]  # each change is logged once
        log = filled(Log(name, keep=100), large(*range(10)))
        clock.advance(timedelta(days=1))
        filled(Log(name, **less), large(10, 11))
        clock.advance(timedelta(days=6))
        filled(Log(name, **less), large(12, 13))
        assert caplog.text.count("had keep=100, and is now declared with") == 1
        assert seen(log.read()) == large(*range(14))

    def test_lower_bounds_give_a_gap_at_once_and_free_the_room_after_a_week(self, clock):
        position = filled(Log("orders", keep=100), large(*range(10))).read(limit=1)[0].position
        log = filled(Log("orders", keep=2), large(10))
        assert seen(log.read(after=position)) == [GAP, *large(9, 10)]
        assert stored_bytes() > 50_000
        clock.advance(WEEK)
        filled(log, large(11))
        assert stored_bytes() < 11_000

    def test_appends_do_not_prolong_that_week(self, clock):
        filled(Log("orders", keep=100), large(*range(10)))
        for number in range(3):
            filled(Log("orders", keep=2), large(number))
            clock.advance(WEEK / 2)
        assert stored_bytes() < 11_000

    def test_trim_frees_the_room_now(self):
        filled(Log("orders", keep=1000), large(*range(500)))
        log = Log("orders", keep=2)
        log.trim()
        assert log.info().bytes < 11_000
        assert len(entries("orders")) == 4
        assert seen(log.read()) == large(498, 499)

    def test_while_two_declarations_write_the_larger_loses_nothing(self, clock):
        old, new = Log("orders", keep=100), Log("orders", keep=2)
        for number in range(10):
            filled((old, new)[number % 2], large(number))
            clock.advance(timedelta(days=5))
        assert seen(old.read()) == large(*range(10))

    @pytest.mark.parametrize("longer", [{"keep": 100}, {"ttl": timedelta(days=30)}])
    def test_a_longer_ttl_holds_from_the_first_append_on(self, clock, longer):
        filled(Log("orders", ttl=60), [1])
        log = filled(Log("orders", **longer), [2])
        clock.advance(timedelta(days=29))
        assert seen(log.read()) == [1, 2]
        assert catalog.stored_names() == ["orders"]

    def test_a_new_ttl_leaves_no_page_behind(self, clock):
        filled(Log("orders", keep=100), large(1, 2))
        log = Log("orders", ttl=timedelta(days=10))
        for number in range(4):
            filled(log, large(number))
            clock.advance(WEEK)
        clock.advance(timedelta(days=21))
        assert entries("orders") == []

    def test_pages_from_before_a_ttl_are_still_removed_after_a_long_pause(self, clock):
        filled(Log("orders", keep=100), large(1, 2))
        log = Log("orders", ttl=timedelta(days=10))
        for pause in (WEEK, 10 * WEEK, 10 * WEEK):
            filled(log, large(3, 4))
            clock.advance(pause)
        assert entries("orders") == []

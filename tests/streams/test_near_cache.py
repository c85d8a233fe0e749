"""`peek` and `max_staleness`: this process's own copies, pushed to, never shared, never behind its own doings."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import pytest

from dref_django import Counter, DRef, Flag
from dref_django.core.commands import Notice, Patch, Splice, Write
from dref_django.streams import hub, recent_reads
from dref_django.streams.cache_entry import CacheEntry, NearValue
from dref_django.streams.near_cache import NearCache
from dref_django.testing import ManualClock
from tests.support.between_calls import between_calls
from tests.support.callers import Caller
from tests.support.kinds import installed
from tests.support.processes import wait_until
from tests.support.scripted import PATIENCE, ScriptedBackend, settle


@dataclass
class Point:
    x: int = 0


@dataclass(frozen=True)
class Frozen:
    x: int = 0


@pytest.mark.usefixtures("any_backend")
class TestPeek:
    def test_change_of_another_process_arrives_by_itself(self, call: Caller, peer: str) -> None:
        here, there = Counter("n"), Counter("n", using=peer)
        assert call(here, "peek") == 0
        for number in (1, 2, 3):
            there.set(number)
            wait_until(lambda number=number: call(here, "peek") == number, "the change", PATIENCE)  # type: ignore[misc]
        there.delete()
        wait_until(lambda: call(here, "peek") == 0, "the deletion", PATIENCE)

    def test_own_writes_are_seen_at_once(self, call: Caller) -> None:
        counter = Counter("n")
        call(counter, "peek")
        for number in range(1, 50):
            assert call(counter, "increment") == call(counter, "peek") == number
        call(counter, "set", 7)
        assert call(counter, "peek") == 7
        call(counter, "update", lambda value: value * 6)
        assert call(counter, "peek") == 42
        call(counter, "compare_and_set", 42, 43)
        assert call(counter, "peek") == 43
        call(counter, "delete")
        assert call(counter, "peek") == 0

    def test_own_reads_are_not_undone(self, call: Caller, peer: str) -> None:
        here, there = Counter("n"), Counter("n", using=peer)
        call(here, "peek")
        for number in range(1, 50):
            there.set(number)
            assert call(here, "get") == number
            assert call(here, "peek") == number

    def test_mutable_values_are_each_callers_own(self, call: Caller) -> None:
        ref, point = DRef("list", [1]), DRef("point", Point())
        ref.set([1, 2])
        first = call(ref, "peek")
        first.append(3)
        assert call(ref, "peek") == [1, 2]
        point.set(Point(5))
        call(point, "peek").x = 6
        assert call(point, "peek") == Point(5)

    def test_mutable_defaults_are_each_callers_own(self, call: Caller) -> None:
        ref = DRef("list", [1])
        call(ref, "peek").append(2)
        assert call(ref, "peek") == [1]

    def test_every_kind_of_value_can_be_peeked_at(self, call: Caller) -> None:
        for name, value in {"flag": True, "text": "a", "frozen": Frozen(3), "none": None}.items():
            ref: DRef[object] = DRef(name, type=type(value))
            ref.set(value)
            assert call(ref, "peek") == value
            assert call(ref, "peek") == value

    def test_status_is_ready_once_the_first_value_is_known(self) -> None:
        flag = Flag("on")
        assert flag.status == "STALE"
        flag.peek()
        wait_until(lambda: flag.status == "READY", "READY", PATIENCE)

    def test_threads_that_peek_never_see_a_counter_go_back(self, peer: str) -> None:
        here, there = Counter("n"), Counter("n", using=peer)
        here.peek()
        done = threading.Event()

        def look() -> int:
            last = 0
            while not done.wait(0.0005):
                value = here.peek()
                assert value >= last
                last = value
            return last

        with ThreadPoolExecutor(4) as pool:
            looking = [pool.submit(look) for _ in range(3)]
            for _ in range(100):
                there.increment()
                here.increment()
            done.set()
            for each in looking:
                assert each.result() <= 200
        wait_until(lambda: here.peek() == 200, "the last value", PATIENCE)


def test_copy_that_is_out_of_date_decides_nothing(line: ScriptedBackend, call: Caller) -> None:
    ref = DRef("n", 0)
    call(ref, "set", 1)
    assert call(ref, "peek") == 1
    line.write_silently("n", 2)
    assert not call(ref, "compare_and_set", 1, 5)
    line.write_silently("n", 3)
    assert call(ref, "compare_and_set", 3, 4)
    assert call(ref, "get") == 4


class TestStaleness:
    def test_fresh_copy_needs_no_round_trip(self, line: ScriptedBackend, call: Caller) -> None:
        line.clock = clock = ManualClock()
        counter = Counter("n")
        call(counter, "set", 1)
        assert call(counter, "get", max_staleness=10) == 1
        line.write_silently("n", 2)
        clock.advance(10)
        assert call(counter, "get", max_staleness=10) == 1
        clock.advance(0.1)
        assert call(counter, "get", max_staleness=10) == 2

    def test_read_makes_the_copy_fresh_again(self, line: ScriptedBackend, call: Caller) -> None:
        line.clock = clock = ManualClock()
        counter = Counter("n")
        assert call(counter, "get", max_staleness=10) == 0
        clock.advance(11)
        assert call(counter, "get", max_staleness=10) == 0
        line.write_silently("n", 2)
        clock.advance(9)
        assert call(counter, "get", max_staleness=10) == 0
        assert call(counter, "get", max_staleness=8) == 2

    def test_copy_is_pushed_to(self, line: ScriptedBackend, call: Caller) -> None:
        counter = Counter("n")
        call(counter, "get", max_staleness=1000)
        line.execute([Write("n", 5)])
        settle()
        assert call(counter, "get", max_staleness=1000) == 5

    def test_peek_asks_the_back_end_once(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.peek()
        settle()
        before = line.reads
        for _ in range(100):
            counter.peek()
        settle()
        assert line.reads == before

    def test_names_beyond_the_limit_are_let_go_and_still_read_right(
        self, line: ScriptedBackend, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(hub, "NEAR_LIMIT", 3)
        counters = [Counter(f"n{number}") for number in range(6)]
        for number, counter in enumerate(counters):
            counter.set(number)
            assert counter.peek() == number
        wait_until(lambda: len(line.subscribed) == 3, "three subscriptions", PATIENCE)
        for counter in counters:
            counter.increment()
        assert [counter.peek() for counter in counters] == [1, 2, 3, 4, 5, 6]

    def test_name_that_is_read_often_outlasts_any_number_of_others(self, line, monkeypatch) -> None:
        monkeypatch.setattr(hub, "NEAR_LIMIT", 4)
        is_open = Flag("is_open")
        is_open.set(True)
        for number in range(12):
            assert Flag("is_open").peek()
            assert Counter(f"n{number}").peek() == Counter(f"n{number}").peek() == 0
            assert "is_open" in hub.get_hub(line).entries

    def test_names_that_cannot_be_read_in_an_outage_replace_no_known_value(self, line, monkeypatch) -> None:
        monkeypatch.setattr(hub, "NEAR_LIMIT", 4)
        is_open = Flag("is_open")
        is_open.set(True)
        assert is_open.peek()
        line.cut()
        for number in range(12):
            hub.get_hub(line).copy_of(f"n{number}")
        settle()
        assert "is_open" in hub.get_hub(line).entries

    def test_write_whose_notice_is_on_its_way_is_not_taken_back_by_an_older_one(self, line: ScriptedBackend) -> None:
        counter = Counter("n")
        counter.peek()
        line.hold()
        counter.set(1)
        counter.set(2)
        line.release(lambda events: events[:1])
        settle()
        assert counter.peek() == 2


def test_own_write_that_overtakes_the_first_read_is_seen() -> None:
    backend = ScriptedBackend()
    with installed(backend):
        counter = Counter("n")
        backend.hold()
        backend.answering.shut()
        first_read = hub.get_hub(backend).keep_near("n")
        wait_until(lambda: backend.reads, "the first read", PATIENCE)
        settle()
        counter.increment()
        backend.answering.open()
        first_read.result(PATIENCE)
        assert counter.peek() == 1


def test_own_write_that_is_lost_before_the_first_read_is_not_seen() -> None:
    backend = ScriptedBackend()
    with installed(backend):
        counter = Counter("n")
        backend.confirming.shut()
        first_read = hub.get_hub(backend).keep_near("n")
        settle()
        counter.set(2)
        backend.set_back("n", 1, version=1)
        backend.confirming.open()
        first_read.result(PATIENCE)
        assert counter.peek() == 1


def test_copy_expires_on_time_during_an_outage(line):
    line.clock = clock = ManualClock()
    counter = Counter("n")
    counter.set(5, ttl=10)
    assert counter.peek() == 5
    line.answering.shut()
    clock.advance(9)
    assert counter.peek() == 5
    clock.advance(1)
    assert counter.peek() == 0


@pytest.mark.parametrize("is_read", [False, True])
def test_late_reply_to_another_thread_does_not_take_the_copy_back(line, is_read):
    line.hold()
    line.answering.shut()
    first_read = hub.get_hub(line).keep_near("n")
    wait_until(lambda: line.reads, "the first read", PATIENCE)
    settle()
    if is_read:
        line.answering.open()
        first_read.result(PATIENCE)
    for version, data in (10, 1), (30, 3), (20, 2):
        hub.get_hub(line).note("n", version, data, None)
    line.answering.open()
    first_read.result(PATIENCE)
    assert Counter("n").peek() == 3


def test_last_known_values_expire_and_take_bounded_room():
    values = recent_reads.LastKnownValues()
    values.put("brief", 1, 10_000_000, now=0)
    values.put("large", bytes(recent_reads.MAX_VALUE_SIZE + 1), None, now=0)
    assert [values.get("brief", 9), values.get("brief", 10), values.get("large", 0)] == [1, None, None]
    values.put("old", 1, None, now=0, version=7)
    per_generation = recent_reads.GENERATION_SIZE // recent_reads.MAX_VALUE_SIZE
    for generation, expected in enumerate([(True, 1, 7), (False, None, None)]):
        for number in range(per_generation):
            values.put(f"{generation}.{number}", bytes(recent_reads.MAX_VALUE_SIZE), None, now=0)
        assert ("old" in values, values.get("old", 0), values.version("old")) == expected


@pytest.mark.parametrize(("is_behind", "shown"), [(False, b"aXa"), (True, b"aaa")])
def test_own_splice_is_applied_only_to_the_version_before_it(line, is_behind, shown):
    (written,) = line.execute([Write("n", b"aaa")])
    own = hub.get_hub(line)
    own.keep_near("n").result(PATIENCE)
    base = written.version + is_behind
    for name in ("n", "unwatched"):
        line.on_joined_commit(Notice(name, base + 1, base, Patch.SPLICE, None, Splice(1, 2, b"X")))
    assert own.copy_of("n").data == shown


def test_copy_of_a_value_that_is_no_longer_watched_follows_own_writes_and_expires():
    cache = NearCache(ManualClock(), True, print)
    cache.keep_released(CacheEntry("n", near=NearValue.of(10, 1, None, 0)))
    cache.note("n", 30, 3, 5_000_000)
    cache.note("n", 20, 2, None)
    near = cache.released["n"].near
    assert [near.data_at(near.checked + seconds) for seconds in (4, 5)] == [3, None]


def test_copy_that_a_ref_still_holds_misses_no_own_write_while_it_is_evicted() -> None:
    cache = NearCache(ManualClock(), ordered=True, recheck=lambda *_: None)
    entry = cache.entries["n"] = CacheEntry("n")
    cache.move(entry, 1, 1, None)
    versions, missed = itertools.count(2), []

    def write_and_peek() -> None:
        version = next(versions)
        cache.note("n", version, version, None)
        if entry.near is not None and entry.near.data != version:
            missed.append(version)

    with between_calls(write_and_peek):
        cache.forget(entry)
    assert "n" not in cache.entries
    assert not missed

"""Logs in backups, restores and moves: each is a unit."""

import itertools
import threading
from contextlib import contextmanager

import pytest

from dref_django import Limit, Log
from dref_django.backends import Backend
from dref_django.backends.contents import all_rows
from dref_django.backends.memory import MemoryBackend
from dref_django.backups.copy import Copier, no_progress
from dref_django.backups.entries import TransferRefused, is_empty
from dref_django.backups.receipts import forget
from dref_django.core.commands import Delete, Expire, Write
from dref_django.exceptions import Unavailable
from dref_django.logs import catalog, restore, rotation
from dref_django.logs.backup import scanned
from dref_django.logs.consumers import operations
from dref_django.logs.consumers.checkpoints import stored_names
from dref_django.logs.consumers.states import states
from dref_django.logs.pages import filed_prefix, index_name, log_of, open_name, page_name
from dref_django.testing import ManualClock
from tests.backups.conftest import stored
from tests.management.conftest import dref
from tests.support.kinds import KINDS, installed, make
from tests.support.own_logs import own_logs  # noqa: F401

SIZE = 2000
"""Of an event, so that a page has four."""


def add(log, count, side="a", size=SIZE):
    """Each event says which number it has got."""
    start = log.info().last.number
    return [log.append(f"{side} {start + each + 1} ".ljust(size)) for each in range(count)]


def held(log, **where):
    return ["gap" if event.gap else event.value.strip() for event in log.read(**where)]


def run(side, first, last):
    return [f"{side} {number}" for number in range(first, last + 1)]


def done(*arguments):
    outcome = dref(*arguments)
    assert outcome.code == 0, outcome.err
    return outcome.out


def handled_up_to(log, position):
    log.consumer("billing")(print)
    operations.seek(log, "billing", to=position, actor="test")


def checkpoint(log):
    (state,) = states(log)
    return state.position


@contextmanager
def between_requests(backend, act):
    """Calls `act` after each request of this thread to the backend, except for its own."""
    execute, thread = backend.execute, threading.current_thread()

    def interrupted(*args, **kwargs):
        replies = execute(*args, **kwargs)
        if threading.current_thread() is not thread:
            return replies
        del backend.execute
        try:
            act()
        finally:
            backend.execute = interrupted
        return replies

    backend.execute = interrupted
    try:
        yield
    finally:
        del backend.execute


@pytest.fixture
def page_by_page(monkeypatch):
    """The memory backend is read as Redis is."""
    monkeypatch.setattr(MemoryBackend, "read_contents", Backend.read_contents)


@pytest.fixture
def sides(request):
    """The default backend, and one with the alias "new"."""
    kind = getattr(request, "param", "memory")
    with installed(make("memory", request)) as old, installed(make(kind, request, alias="new"), "new") as new:
        yield old, new


@pytest.mark.parametrize(("source", "target"), [*itertools.pairwise((*KINDS, "cluster", "memory"))])
def test_a_backup_keeps_events_positions_checkpoints_and_deadlines(new_store, file, source, target):
    new_store(source)
    orders = Log("orders", keep=20, ttl=3600)
    positions = add(orders, 30)
    handled_up_to(orders, positions[14])
    done("backup", file)
    restored = new_store(target)
    done("restore", file)
    assert held(orders) == run("a", 11, 30)
    assert checkpoint(orders) == positions[14]
    assert held(orders, after=positions[14]) == run("a", 16, 30)
    assert catalog.stored_names() == ["orders"]
    assert all(row.left for row in all_rows(restored.execute) if "\x1fpage" in row.name or "\x1fopen" in row.name)
    add(orders, 10)
    assert held(orders, after=positions[-1]) == run("a", 31, 40)


@pytest.mark.usefixtures("page_by_page")
@pytest.mark.parametrize("burst", [1, 3, 7])
def test_a_backup_is_whole_while_the_log_is_written_trimmed_and_consumed(new_store, file, burst):
    source, orders = new_store(), Log("orders", keep=60)
    positions = add(orders, 120)

    def work():
        positions.extend(add(orders, burst))
        operations.seek(orders, "billing", to=positions[-1], actor="test")

    handled_up_to(orders, positions[-1])
    with between_requests(source, work):
        done("backup", file)
    new_store()
    done("restore", file)
    last, info = orders.info().last.number, orders.info()
    assert held(orders) == run("a", info.first.number, last)
    assert info.count == 60 or burst == 7  # these writers outrun the backup
    assert "gap" not in held(orders, after=checkpoint(orders))
    add(orders, 9, "b")
    assert held(orders, after=positions[last - 1]) == run("b", last + 1, last + 9)


@pytest.mark.usefixtures("page_by_page")
def test_the_pages_of_a_log_that_was_begun_again_are_not_mixed_in(new_store, file):
    source, orders, sides = new_store(), Log("orders"), itertools.cycle("abcdefg")

    def begin_again():
        orders.delete()
        add(orders, 10, next(sides))

    begin_again()
    with between_requests(source, begin_again):
        done("backup", file)
    new_store()
    done("restore", file)
    assert len({event[0] for event in held(orders)}) == 1


@pytest.mark.trial
@pytest.mark.usefixtures("page_by_page")
def test_a_log_that_is_begun_again_once_is_saved_whole(new_store, file):
    for requests in itertools.count():
        source, orders, counted = new_store(), Log("orders"), itertools.count(-requests)
        add(orders, 10)

        def begin_again(orders=orders, counted=counted):
            if next(counted) == 0:
                orders.delete()
                add(orders, 10, "b")

        with between_requests(source, begin_again):
            done("backup", file)
        new_store()
        done("restore", file)
        assert held(orders) in (run("a", 1, 10), run("b", 1, 10))
        if next(counted) <= 0:
            break


@pytest.mark.usefixtures("page_by_page")
def test_a_backup_keeps_the_events_before_a_lost_page(new_store, file):
    source, orders = new_store(), Log("orders")
    add(orders, 10)
    source.execute([Delete(page_name("orders", 4))])
    done("backup", file)
    new_store()
    done("restore", file)
    assert held(orders) == [*run("a", 1, 3), "gap", *run("a", 7, 10)]


@pytest.mark.usefixtures("page_by_page")
def test_a_clear_that_is_overtaken_and_then_interrupted_leaves_no_event(new_store, file, monkeypatch):
    monkeypatch.setattr(rotation, "MOST_REMOVED", 1)
    source, orders = new_store(), Log("orders")
    add(orders, 20)

    def overtake_and_fail():
        if orders.info().last.number == 20:
            add(orders, 1)
        elif "a 1" not in held(orders):
            raise Unavailable("away")

    with between_requests(source, overtake_and_fail), pytest.raises(Unavailable):
        orders.clear()
    assert (held(orders), orders.info().bytes) == ([], 0)
    done("backup", file)
    target = new_store()
    done("restore", file)
    assert not [name for name in stored(target) if "page" in name]


def test_a_scan_for_a_logs_entries_goes_past_the_first_thousand(new_store):
    backend = new_store()
    backend.execute([Write(page_name("orders", number), 1) for number in range(1001)])
    assert len(scanned(backend.execute, filed_prefix("orders"), values=False)) == 1001


@pytest.mark.usefixtures("page_by_page")
def test_events_expire_when_they_would_have(new_store, file):
    clock, orders = ManualClock(), Log("orders", ttl=100)
    new_store(clock=clock)
    add(orders, 9)
    clock.advance(70)
    add(orders, 4)
    clock.advance(40)
    done("backup", file)
    restored = new_store(clock=clock)
    done("restore", file)
    assert held(orders) == run("a", 10, 13)
    clock.advance(1000)
    assert (stored(restored), catalog.stored_names()) == ({}, [])


@pytest.mark.parametrize("at_once", [250, 2], ids=["one batch", "parked"])
def test_a_restore_to_an_older_state_gives_readers_a_gap(new_store, file, monkeypatch, at_once):
    monkeypatch.setattr(restore, "AT_ONCE", at_once)
    store, orders, other = new_store(), Log("orders", keep=700), Log("orders.later")
    earlier = add(orders, 600, size=100)[300]
    done("backup", file)
    saved = stored(store)
    later = add(orders, 600, size=130)[-1]
    add(other, 9)
    handled_up_to(orders, later)
    done("restore", file, "--replace")
    assert stored(store) == saved
    assert catalog.stored_names() == ["orders"]
    assert held(orders, after=earlier) == run("a", 302, 600)
    add(orders, 601, "b", size=70)
    assert held(orders, after=later) == ["gap", *run("a", 502, 600), *run("b", 601, 1201)]


@pytest.mark.parametrize("burst", [0, 1, 5])
def test_nobody_sees_two_histories_during_a_restore(new_store, file, monkeypatch, burst):
    monkeypatch.setattr(restore, "AT_ONCE", 3)
    new_store()
    add(orders := Log("orders"), 30, "saved")
    done("backup", file)
    target = new_store()
    add(orders, 41, "present", size=1500)

    def look_and_write():
        seen = held(orders)
        assert "gap" not in seen
        assert len({event.split()[0] for event in seen} - {"meanwhile"}) <= 1
        add(orders, burst, "meanwhile")

    with between_requests(target, look_and_write):
        done("restore", file, "--replace")
    last = orders.info().last.number
    assert held(orders) == run("saved", 1, 30) + run("meanwhile", 31, last)
    assert all(int(name.rpartition(":")[2]) <= last for name in stored(target) if "page" in name)


@pytest.mark.parametrize("lost", [[], [page_name("orders", 1), index_name("orders", 0)]])
def test_a_restore_changes_events_and_checkpoints_in_one_step(new_store, file, lost):
    source, orders = new_store(), Log("orders")
    add(orders, 10, "saved")
    for name in lost:
        source.execute([Delete(name)])
    saved = (held(orders), [])
    done("backup", file)
    target = new_store()
    handled_up_to(orders, add(orders, 14, "present")[-1])
    seen = []
    with between_requests(target, lambda: seen.append((held(orders), stored_names(orders)))):
        done("restore", file, "--replace")
    assert [state for state, _ in itertools.groupby(seen)] == [(run("present", 1, 14), ["billing"]), saved]


def test_a_restore_removes_a_deadline_that_the_saved_page_did_not_have(new_store, file):
    store = new_store()
    add(Log("orders"), 5)
    done("backup", file)
    store.execute([Expire(page_name("orders", 1), 10**9)])
    done("restore", file, "--replace")
    assert not any(row.left for row in all_rows(store.execute) if log_of(row.name))


@pytest.mark.usefixtures("page_by_page")
def test_a_damaged_log_is_saved_as_it_is(new_store, file):
    source = new_store()
    add(Log("orders"), 9)
    source.execute([Write(open_name("orders"), b"of a later release")])
    done("backup", file)
    target = new_store()
    done("restore", file)
    assert stored(target) == stored(source)


def test_only_events_that_the_target_could_not_read_are_refused(request):
    target = make("memory", request, alias="new", codec="json")
    with installed(target, "new"), installed(make("memory", request, codec="pickle")) as source:
        own = Log("own", codec="msgpack")
        add(own, 5)
        Copier(source, target).check()
        Copier(source, target).copy_once(no_progress)
        assert held(Log("own", using="new")) == run("a", 1, 5)
        add(Log("pickled"), 1)
        with pytest.raises(TransferRefused, match="The log 'pickled' was written with CODEC 'pickle'"):
            Copier(source, target).check()


@pytest.mark.parametrize("kind", KINDS)
def test_the_counts_of_limits_stay_where_they_are(new_store, file, kind):
    store, logins = new_store(kind), Limit("login", "2/d")
    assert logins.take("ann")
    assert is_empty(store)
    assert done("backup", file, "--allow-empty").startswith("0 saved")
    assert logins.take("ann")
    done("restore", file, "--replace")
    assert not logins.take("ann")


class TestMove:
    @pytest.mark.parametrize("sides", [*KINDS, "cluster"], indirect=True)
    def test_follows_appends_trimming_clearing_and_deletion(self, sides):
        here, there, copier = Log("orders", keep=10), Log("orders", keep=10, using="new"), Copier(*sides)
        position = add(here, 6)[-1]
        assert [copier.refresh(), copier.refresh()] == [1, 0]
        add(here, 3)
        copier.refresh()
        assert held(there, after=position) == run("a", 7, 9)
        add(here, 30)
        Copier(*sides).refresh()
        assert held(there) == run("a", 30, 39)
        assert stored(sides[1]).keys() == stored(sides[0]).keys()
        for change in (here.clear, here.delete):
            change()
            copier.refresh()
            assert there.info() == here.info()
        assert (stored(sides[1]), catalog.stored_names(using="new"), copier.left_out) == ({}, [], {})

    def test_keeps_the_checkpoint_that_is_further(self, sides):
        here, there, copier = Log("orders"), Log("orders", using="new"), Copier(*sides)
        positions = add(here, 9)
        handled_up_to(here, positions[1])
        copier.refresh()
        assert checkpoint(there) == positions[1]
        operations.seek(there, "billing", to=positions[5], actor="test")
        for number, expected in ((3, 5), (7, 7)):
            operations.seek(here, "billing", to=positions[number], actor="test")
            copier.refresh()
            assert checkpoint(there) == positions[expected]

    def test_goes_on_wherever_it_was_interrupted(self, request, monkeypatch):
        monkeypatch.setattr(restore, "AT_ONCE", 2)
        for requests in itertools.count():
            with installed(make("memory", request)) as old, installed(make("memory", request), "new") as new:
                here, there, counted = Log("orders"), Log("orders", using="new"), itertools.count()
                add(here, 20)

                def fail(counted=counted, requests=requests):
                    if next(counted) == requests:
                        raise Unavailable("away")

                copier = Copier(old, new)
                try:
                    with between_requests(new, fail):
                        copier.refresh()
                except Unavailable:
                    assert held(there) in ([], run("a", 1, 20))
                add(here, 3)
                Copier(old, new).refresh()
                assert held(there) == run("a", 1, 23)
                assert catalog.stored_names(using="new") == ["orders"]
                if next(counted) <= requests:
                    break
        assert requests > 5

    def test_overwrites_no_event_of_the_target_whenever_it_comes(self, request):
        for requests in itertools.count():
            with installed(make("memory", request)) as old, installed(make("memory", request), "new") as new:
                here, there, counted = Log("orders"), Log("orders", using="new"), itertools.count()
                add(here, 6)
                (copier := Copier(old, new)).refresh()
                add(here, 10)

                def append(counted=counted, requests=requests, there=there):
                    if next(counted) == requests:
                        add(there, 6, "b")

                with between_requests(new, append):
                    copier.refresh()
                if next(counted) <= requests:
                    break
                last = 6 if copier.left_out else 16
                assert held(there) == run("a", 1, last) + run("b", last + 1, last + 6)
        assert requests > 3

    def test_replaces_a_log_of_the_target_only_when_asked_to(self, sides):
        add(Log("orders"), 6)
        add(there := Log("orders", using="new"), 13, "b")
        (copier := Copier(*sides)).refresh()
        assert (held(there), copier.left_out) == (run("b", 1, 13), {"orders": (None,)})
        forget(sides[1])
        Copier(*sides, overwrite=True).refresh()
        assert held(there) == run("a", 1, 6)
        forget(sides[1])
        assert {row.name for row in all_rows(sides[1].execute) if log_of(row.name)} == stored(sides[0]).keys()

    def test_a_consumer_that_waits_in_the_target_is_no_obstacle(self, sides):
        there = Log("orders", using="new")
        handled_up_to(there, "newest")
        assert is_empty(sides[1])
        add(there, 1)
        assert not is_empty(sides[1])

    def test_the_command_says_which_events_stay_behind(self, sides, monkeypatch):
        monkeypatch.setattr(
            "dref_django.management.dref.copy.CopyCommand._backend", lambda _, side, *__: sides[side == "--to"]
        )
        here, there = Log("orders"), Log("orders", using="new")
        copied = add(here, 2)[-1]
        Copier(*sides).refresh()
        add(there, 1, "b")
        command = ("copy", "--from", "default", "--to", "new", "--once")
        done(*command)
        add(here, 1)
        outcome = dref(*command)
        assert outcome.code == 1
        assert f"The source's events after {copied} stay in the source" in outcome.err
        assert held(there) == ["a 1", "a 2", "b 3"]
        done(*command, "--overwrite")
        assert held(there) == run("a", 1, 3)

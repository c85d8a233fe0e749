"""Visits reuse their room's entries, so that a room costs by its members. The list stays exact all the same."""

import asyncio
import threading
from contextlib import contextmanager

import pytest

from dref_django import Presence
from dref_django.backends import get_backend, observing
from dref_django.backends.flows import drive
from dref_django.core.commands import Read, Scan, Write
from dref_django.locks.presence import presence_publisher, presence_visits
from dref_django.locks.presence.presence_publisher import BATCH, entry_of
from dref_django.locks.presence.presence_visits import ENDED, TTL, Visit
from dref_django.testing import ManualClock, isolate
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until


@pytest.fixture
def clock():
    manual = ManualClock()
    with isolate(clock=manual):
        yield manual


def run(flow):
    return drive(get_backend(), flow)


def beginning(name):
    visit = Visit("lobby", name)
    return visit.begin(visit.content(name, {}))


def begin(name):
    assert run(beginning(name)) == TTL
    return Visit("lobby", name)


def members():
    return set(Presence("lobby").list())


def interrupted(flow, before, other):
    """Runs `flow`, and calls `other` just before its request number `before`, counting from 0."""
    reply = None
    for number in range(100):
        try:
            request = flow.send(reply)
        except StopIteration as stop:
            if number <= before:
                other()
            return stop.value
        if number == before:
            other()
        reply = yield request
    raise AssertionError("the flow does not end")


@contextmanager
def counting_scans():
    scans = []

    def observe(executed):
        scans.extend(command for command in executed.commands if isinstance(command, Scan))

    observing.add(observe)
    try:
        yield scans
    finally:
        observing.remove(observe)


def scanned_names(monkeypatch):
    """Returns how many names a read of the room passes, with those of deleted and expired entries, rounded up."""
    with monkeypatch.context() as patch, counting_scans() as scans:
        patch.setattr(presence_publisher, "PAGE", 10)
        members()
    return 10 * len(scans)


def come_and_go(count):
    """Lets so many pages visit the room, six at a time."""
    visits = []
    for number in range(count):
        visits.append(begin(str(number)))
        if len(visits) > 6:
            run(visits.pop(0).end())
    assert members() == {visit.id for visit in visits}


class TestCost:
    def test_read_passes_few_names_after_many_visits(self, any_backend, monkeypatch):
        come_and_go(100)
        assert scanned_names(monkeypatch) <= 50

    @pytest.mark.trial
    def test_read_passes_few_names_after_18_000_visits(self, clock, monkeypatch):
        come_and_go(18_000)
        assert scanned_names(monkeypatch) <= 80

    def test_slot_of_an_expired_visit_is_reused(self, clock, monkeypatch):
        for number in range(150):
            begin(str(number))
            clock.advance(20)
        assert scanned_names(monkeypatch) <= 10

    def test_first_join_does_not_wait_for_the_scan_of_all_rooms(self, any_backend, monkeypatch):
        dead = entry_of("the-last-room", "dead-session")
        any_backend.execute([Write(entry_of(f"room-{number}", "~2"), b"{}", ttl=10**9) for number in range(BATCH)])
        any_backend.execute([Write(dead, b"{}")])
        has_joined, aexecute = threading.Event(), any_backend.aexecute

        async def slow_after_first_page(commands, **options):
            if isinstance(commands[0], Scan) and commands[0].after:
                assert await asyncio.to_thread(has_joined.wait, PATIENCE)
            return await aexecute(commands, **options)

        monkeypatch.setattr(any_backend, "aexecute", slow_after_first_page)
        Presence("lobby").join("ann")
        assert any_backend.execute([Read(dead)])[0].data is not None
        has_joined.set()
        wait_until(lambda: any_backend.execute([Read(dead)])[0].data is None, "the dead entry's removal", PATIENCE)


@pytest.mark.usefixtures("clock")
class TestRaces:
    @pytest.fixture(autouse=True)
    def _one_slot(self, monkeypatch):
        monkeypatch.setattr(presence_visits, "LEVELS", (1,))

    @pytest.mark.parametrize("before", range(3))
    def test_two_visits_want_one_slot(self, before):
        assert run(interrupted(beginning("ann"), before, lambda: begin("bob"))) == TTL
        assert members() == {"ann", "bob"}

    @pytest.mark.parametrize("before", range(3))
    @pytest.mark.parametrize("late", ["begin", "renew", "end"])
    def test_late_request_neither_returns_nor_harms_the_next_visit_of_its_slot(self, clock, late, before):
        ann = begin("ann")
        clock.advance(10)
        flow = beginning("ann") if late == "begin" else getattr(ann, late)()
        run(interrupted(flow, before, lambda: (run(ann.end()), begin("bob"))))
        assert members() == {"bob"}

    @pytest.mark.parametrize("before", range(3))
    def test_visit_ends_although_it_is_renewed_meanwhile(self, before):
        ann = begin("ann")
        run(interrupted(ann.end(), before, lambda: run(ann.renew())))
        assert members() == set()

    def test_visit_that_loses_every_race_joins_all_the_same(self):
        def always_beaten(flow):
            request = next(flow)
            while True:
                is_for_slot = isinstance(request, list) and isinstance(request[0], Write) and request[0].name == slot
                bob = begin(f"bob-{len(beaten)}") if is_for_slot else None
                reply = yield request
                if bob:
                    beaten.append(run(bob.end()))
                try:
                    request = flow.send(reply)
                except StopIteration as stop:
                    return stop.value

        slot, beaten = entry_of("lobby", "~1"), []
        assert run(always_beaten(beginning("ann"))) == TTL
        assert beaten
        assert members() == {"ann"}


class TestBesideThePreviousRelease:
    """Its workers store a visit in the entry of that visit alone."""

    def store(self, visit, data):
        get_backend().execute([Write(visit.entry, data, ttl=TTL)])

    def test_visit_that_it_has_begun_is_renewed_where_it_looks(self, clock):
        ann = begin("ann")
        self.store(ann, ann.content("ann", {}))
        clock.advance(10)
        assert run(ann.renew()) == TTL
        assert get_backend().execute([Read(ann.entry)])[0].left == TTL
        run(ann.end())
        assert members() == set()

    def test_visit_that_it_has_ended_does_not_begin_again(self, clock):
        self.store(Visit("lobby", "ann"), ENDED)
        assert run(beginning("ann")) == 0
        assert members() == set()

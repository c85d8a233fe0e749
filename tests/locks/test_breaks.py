"""A running holder finds out soon that its lock was broken, whatever its `ttl`."""

import threading

import pytest

from dref_django import Election, ReadWriteLock, Semaphore, lock
from dref_django.core.commands import Renew
from dref_django.locks.inspection import break_lock, locks
from dref_django.locks.leases.renewal import EARLY_RENEWAL
from dref_django.streams.hub import FeedStatus, get_hub
from tests.locks.scripted import once
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

HOLDERS = {
    "lock": lambda: lock("a", ttl=FOR_EVER).acquire(),
    "semaphore": lambda: Semaphore("a", 1, ttl=FOR_EVER).acquire(),
    "write lock": lambda: ReadWriteLock("a", ttl=FOR_EVER).write().acquire(),
    "election": lambda: Election("a", ttl=FOR_EVER).campaign(),
}


@pytest.fixture(autouse=True)
def _early_renewals(_no_early_renewals, monkeypatch):
    monkeypatch.setattr("dref_django.locks.leases.renewal.EARLY_RENEWAL", EARLY_RENEWAL)


@pytest.fixture
def system_clock(clock, monkeypatch):
    """A clock that the test moves, and that counts as the system's."""
    monkeypatch.setattr("dref_django.locks.leases.renewal.SYSTEM", clock)
    return clock


def until_listening(backend):
    wait_until(lambda: get_hub(backend).status is FeedStatus.READY, "the listener", PATIENCE)


def break_all():
    for info in locks(kind=""):
        assert break_lock(info.name, kind=info.kind)


@pytest.mark.parametrize("holder", HOLDERS)
def test_break_is_found_after_seven_seconds(backend, system_clock, holder):
    held = HOLDERS[holder]()
    break_all()
    system_clock.advance(7.1)
    assert held.lost


def test_later_break_is_found_at_once(backend, system_clock):
    held = HOLDERS["lock"]()
    system_clock.advance(7.1)
    until_listening(backend)
    break_all()
    assert held.lost.wait(PATIENCE)


def test_break_before_the_listener_has_connected_is_found(scripted, system_clock):
    held = HOLDERS["lock"]()
    is_first_renewal = once(Renew)
    scripted.after_send = lambda commands: is_first_renewal(commands) and break_all()
    system_clock.advance(7.1)
    system_clock.advance(7.1)
    assert held.lost


def test_notification_that_overtakes_the_reply_to_a_renewal_counts(scripted, clock):
    held = HOLDERS["lock"]()
    clock.advance(FOR_EVER / 2)
    until_listening(scripted)
    hub = get_hub(scripted)
    notify = hub.on_other_wake
    notified = threading.Event()
    hub.on_other_wake = lambda *wake: (notify(*wake), notified.set())
    is_next_renewal = once(Renew)

    def break_before_the_reply(commands):
        if is_next_renewal(commands):
            break_all()
            notified.wait(PATIENCE)

    scripted.after_send = break_before_the_reply
    clock.advance(FOR_EVER / 2)
    assert held.lost.wait(PATIENCE)


def test_process_that_listens_renews_at_the_usual_times(scripted, system_clock):
    with lock("a", ttl=FOR_EVER):
        system_clock.advance(7.1)
        until_listening(scripted)
        system_clock.advance(7.1)
        with lock("b", ttl=FOR_EVER):
            system_clock.advance(FOR_EVER / 4)
    assert scripted.sent(Renew) == 2


def test_brief_locks_make_no_further_request(scripted, system_clock):
    for _ in range(3):
        with lock("a", ttl=FOR_EVER):
            system_clock.advance(6.9)
    assert len(scripted.calls) == 6


def test_manual_clock_causes_no_early_renewal(dref_clock):
    held = lock("a", ttl=60).acquire()
    dref_clock.advance(10)
    dref_clock.advance(51)
    assert held.lost

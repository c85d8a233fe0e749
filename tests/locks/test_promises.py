"""Promises of the guide's page on locks, with a clock that stands still and replies that come when the test says."""

import pytest

from dref_django import lock
from dref_django.core.commands import Acquire, Renew
from tests.support.patience import FOR_EVER, PATIENCE

pytestmark = pytest.mark.usefixtures("scripted")


def delay_replies(backend, clock, kind, seconds):
    def delay(commands):
        if isinstance(commands[0], kind):
            clock.advance(seconds, announce=False)

    backend.after_send = delay


def test_lease_counts_from_the_request_not_from_the_reply(scripted, clock):
    """The server may have started the lease as soon as the request was sent. A tenth of it is never trusted."""
    delay_replies(scripted, clock, Acquire, 200)
    with lock("a", ttl=1000) as held:
        assert held.remaining() == pytest.approx(900 - 200)


def test_renewed_lease_counts_from_the_request_not_from_the_reply(scripted, clock):
    delay_replies(scripted, clock, Renew, 200)
    with lock("a", ttl=1000) as held:
        clock.advance(400)
        assert scripted.sent(Renew) == 1
        assert held.remaining() == pytest.approx(900 - 200)


def test_grant_to_a_waiter_that_took_longer_than_the_lease_is_asked_for_again(scripted, clock):
    holder = lock("a", ttl=FOR_EVER).acquire()
    requests = []

    def free_it_and_then_answer_late(commands):
        if not isinstance(commands[0], Acquire):
            return
        requests.append(commands)
        if len(requests) == 1:
            lock("a").release(holder)
        elif len(requests) == 2:
            clock.advance(101, announce=False)

    scripted.after_send = free_it_and_then_answer_late
    with lock("a", ttl=100, timeout=PATIENCE) as held:
        assert held.remaining() == pytest.approx(90)
    assert len(requests) == 3


def test_several_names_are_always_taken_in_the_same_order(scripted):
    names = list("hcfadgbe")
    with lock(*names):
        taken = [command.name for commands in scripted.calls for command in commands if isinstance(command, Acquire)]
    assert taken == [f"lock:{name}" for name in sorted(names)]


def test_handle_that_is_not_kept_is_released_with_a_warning(caplog):
    lock("forgotten", ttl=FOR_EVER).acquire()
    with lock("forgotten", timeout=PATIENCE):
        assert any("forgotten" in record.getMessage() for record in caplog.records if record.levelname == "WARNING")


def test_lease_lasts_twenty_seconds_by_default(scripted, clock):
    with lock("a") as held:
        assert held.remaining() == pytest.approx(18)

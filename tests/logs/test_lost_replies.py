"""An append whose reply is lost is never stored twice, and is settled although other writers have outrun the ring."""

import pytest

from dref_django import Conflict, Log, OutcomeUnknown
from dref_django.backends.base import Params
from dref_django.backends.memory import MemoryBackend
from dref_django.backends.retry import ReplyLost
from dref_django.core.commands import MUTATIONS, Status, Write
from dref_django.testing import ManualClock
from tests.logs.conftest import filled, seen
from tests.support.kinds import installed


class Meddling(MemoryBackend):
    """Calls `before` ahead of each batch, and `after` behind the next change, whose reply is then lost."""

    before = after = None

    def send(self, commands, now, timeout):
        if (before := self.before) is not None:
            self.before = None
            before(commands)
            self.before = before
        replies = super().send(commands, now, timeout)
        if self.after and isinstance(commands[0], MUTATIONS) and replies[0].status is Status.APPLIED:
            after, self.after = self.after, None
            after()
            raise ReplyLost
        return replies


@pytest.fixture
def backend():
    backend = Meddling(Params(lock_timeout=0))
    backend.clock = ManualClock()
    with installed(backend):
        yield backend


@pytest.mark.parametrize("others", [0, 20, 300])
@pytest.mark.parametrize("value", ["small", "one that turns the page" * 400], ids=["small", "large"])
def test_the_event_is_found_and_has_its_position(backend, value, others):
    log = filled(Log("orders"), ["first"])
    backend.after = lambda: filled(log, ["x" * 100] * others)
    position = log.append(value)
    assert seen(log.read()) == ["first", value, *["x" * 100] * others]
    assert log.read()[1].position == position


def test_an_event_that_is_not_found_is_not_sent_again(backend):
    log = filled(Log("orders", keep=2), ["first"])
    backend.after = lambda: filled(log, ["x" * 5000] * 10)
    with pytest.raises(OutcomeUnknown, match="the event was not found") as raised:
        log.append("trimmed meanwhile")
    assert (raised.value.name, log.info().last.number) == ("orders", 12)


def test_a_lost_reply_to_a_renewal_does_not_put_the_event_in_doubt(backend):
    log = filled(Log("orders", ttl=1000), ["first"])
    backend.clock.advance(1100)
    backend.after = lambda: filled(log, range(10))
    assert log.append("mine").number == 12


def test_a_writer_that_never_gets_its_turn_gives_up_and_stores_nothing(backend):
    log = filled(Log("orders"), ["first"])
    backend.before = lambda commands: isinstance(commands[0], Write) and log.append("rival")
    with pytest.raises(Conflict, match="other writers kept it busy"):
        log.append("x" * 9000)
    assert set(seen(log.read())) == {"first", "rival"}

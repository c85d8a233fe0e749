"""A project's own backend that was written before Append and Take, and one that wraps ours."""

from functools import wraps

import pytest

from dref_django import Counter, Log, OutOfBounds, Unsupported
from dref_django.backends import Backend, Params
from dref_django.backends.base import takes_add_within
from dref_django.backends.memory import MemoryBackend
from dref_django.core.commands import SINCE, AddWithin, Append, Read, Take, Window, Write
from dref_django.testing.conformance import BackendConformance, Client
from dref_django.testing.conformance.appends import AppendContract
from dref_django.testing.conformance.bounds import BoundsContract
from dref_django.testing.conformance.takes import TakeContract
from tests.support.kinds import installed


class Wrapper(Backend):
    """Has the abstract methods and nothing else."""

    def __init__(self, params):
        super().__init__(params)
        self.inner = MemoryBackend(params)

    def send(self, commands, now, timeout):
        return self.inner.send(commands, now, timeout)

    async def asend(self, commands, now, timeout):
        return self.send(commands, now, timeout)

    def feed(self, sink):
        return self.inner.feed(sink)

    def close(self):
        self.inner.close()

    def after_fork(self):
        pass


class Earlier(Wrapper):
    def send(self, commands, now, timeout):
        assert not any(type(command) in SINCE for command in commands), "it got a command that it does not know"
        return super().send(commands, now, timeout)


class Forwarding(Wrapper):
    def supports(self, command_type):
        return self.inner.supports(command_type)


@pytest.mark.matrix
class TestEarlier(BackendConformance):
    @pytest.fixture
    def backend(self):
        return Earlier(Params())

    @pytest.fixture
    def client(self, backend):
        return Client(backend, None)

    def test_suite_skips_the_later_commands(self, request):
        for fixture in ("with_append", "with_take", "with_bounds"):
            with pytest.raises(pytest.skip.Exception, match="the backend lacks"):
                request.getfixturevalue(fixture)

    def test_later_commands_are_refused_with_the_cure(self, client):
        for batch in ([Write("a", 1), Append("b", b"x", 100)], [Take("a", 1, (Window(1000, 1),))]):
            with pytest.raises(Unsupported, match=rf"Earlier lacks the command {type(batch[-1]).__name__}.*`supports`"):
                client.batch(batch)
        assert client(Read("a")).data is None

    def test_refs_work_and_a_log_stores_nothing(self, backend, client):
        with installed(backend):
            with pytest.raises(Unsupported, match="Logs need Append"):
                Log("orders").append("paid")
            assert client.scan("dref.log", now=None) == []
            assert Counter("visits").increment() == 1


for skipped in (*vars(AppendContract), *vars(TakeContract), *vars(BoundsContract)):
    if skipped.startswith("test_"):
        setattr(TestEarlier, skipped, None)  # so that our own runs report no skips


def test_wrapper_that_forwards_supports_has_logs():
    with installed(Forwarding(Params())):
        orders = Log("orders")
        orders.append("paid")
        assert [event.value for event in orders.read()] == ["paid"]


@pytest.mark.parametrize("base", [Forwarding, MemoryBackend])
def test_own_class_gets_no_bounded_add_although_it_supports_everything(base):
    class Own(base):
        @wraps(MemoryBackend.send)
        def send(self, commands, now, timeout):
            assert not isinstance(commands[0], AddWithin)
            return super().send(commands, now, timeout)

    with installed(Own(Params())) as backend:
        assert backend.supports(AddWithin)
        seats = Counter("seats", default=2)
        assert [seats.decrement(floor=0, ttl=60) for _ in range(2)] == [1, 0]
        with pytest.raises(OutOfBounds):
            seats.decrement(floor=0)


def test_subclass_can_ask_for_bounded_adds():
    assert takes_add_within(type("Own", (MemoryBackend,), {"supports_bounds": True})(Params()))

"""No value is lost or added twice: with many writers, lost replies, a backend that is away, forks and exits."""

import random
import tracemalloc
from contextlib import ExitStack
from decimal import Decimal

import pytest

from dref_django import OutcomeUnknown, Unavailable
from dref_django.backends.flows import drive
from dref_django.backends.retry import NotSent, ReplyLost
from dref_django.core.commands import Find, Write
from dref_django.series import writing
from dref_django.series.head import MOST_RECEIPTS
from dref_django.series.pending import now_of
from tests.series.conftest import added, clock_at, series, totals
from tests.support.children import Child
from tests.support.effort import repeats
from tests.support.kinds import SERVED, installed, make
from tests.support.patience import PATIENCE
from tests.support.proxy import TcpProxy


def others_write(backend, to, count):
    """As many other processes add 1 each."""
    for number in range(count):
        delta = writing.Delta(b"%d" % number, 0, {now_of(backend): (1, 1, 1, 1)})
        drive(backend, writing.write(to.name, to.resolutions, delta, now_of(backend), 1))


def lose_next_reply(backend, monkeypatch, meanwhile):
    """`meanwhile` is called in the place of the next write, with a function that sends that write."""
    send = backend.send

    def losing(commands, *rest):
        if not isinstance(commands[0], Write):
            return send(commands, *rest)
        monkeypatch.setattr(backend, "send", send)
        meanwhile(lambda: send(commands, *rest))
        raise ReplyLost("cut")

    monkeypatch.setattr(backend, "send", losing)


def away(*_):
    raise NotSent("away")


@pytest.fixture
def impatient(request):
    """A backend in memory that gives up at once."""
    backend = make("memory", request, timeout=0.001)
    backend.clock = clock_at()
    with installed(backend):
        yield backend


class TestLostReplies:
    @pytest.mark.parametrize("has_arrived", [True, False])
    def test_also_after_more_writes_than_an_entry_has_keys(self, every_backend, monkeypatch, has_arrived):
        revenue = added(series(), 1000)

        def meanwhile(send):
            if has_arrived:
                send()
            others_write(every_backend, revenue, 10)

        lose_next_reply(every_backend, monkeypatch, meanwhile)
        assert totals(added(revenue, 100)) == [1110] * 3

    def test_a_request_that_arrives_late_is_not_applied(self, every_backend, monkeypatch):
        late = []
        lose_next_reply(every_backend, monkeypatch, late.append)
        revenue = added(series(), 100)
        late[0]()
        assert totals(revenue) == [100] * 3

    def test_an_outage_right_after_the_write(self, impatient, monkeypatch):
        revenue = series()
        lose_next_reply(impatient, monkeypatch, lambda send: (send(), monkeypatch.setattr(impatient, "send", away)))
        with pytest.raises(Unavailable):
            added(revenue, 100)
        revenue.add(1)
        monkeypatch.undo()
        assert totals(added(revenue)) == [101] * 3

    def test_what_cannot_be_proven_is_reported_and_not_repeated(self, impatient, monkeypatch):
        revenue = series()
        lose_next_reply(impatient, monkeypatch, lambda send: (send(), others_write(impatient, revenue, MOST_RECEIPTS)))
        with pytest.raises(OutcomeUnknown, match="may lack 1 value with the sum 1000"):
            added(revenue, 1000)
        assert totals(added(revenue)) == [1000 + MOST_RECEIPTS] * 3

    def test_an_interrupted_flush_goes_on(self, impatient, monkeypatch):
        def time_limit(send):
            send()
            raise KeyboardInterrupt

        revenue = series()
        lose_next_reply(impatient, monkeypatch, time_limit)
        with pytest.raises(KeyboardInterrupt):
            added(revenue, 5)
        assert totals(added(revenue)) == [5] * 3

    def test_on_a_real_connection(self, request, redis_server):
        with TcpProxy("127.0.0.1", int(redis_server.url.rpartition(":")[2].partition("/")[0])) as proxy:
            with installed(make("redis", request, options={"URL": proxy.through(redis_server.url)})):
                revenue = added(series(), 1)
                for drop in (proxy.drop_replies, proxy.drop_requests):
                    sprung = drop(b"\xcd\x30\x39")  # the new maximum, which only the write carries
                    added(revenue, 12345)
                    assert sprung.is_set()
                    assert totals(revenue, "count") == [2] * 3
                    revenue.delete()
                    added(revenue, 1)

    def test_faults_at_random(self, impatient, monkeypatch):
        dice, send, revenue = random.Random(5), impatient.send, series()

        def faulty(commands, *rest):
            fault = dice.choice([NotSent, ReplyLost, None, None, None, None])
            replies = send(commands, *rest) if fault is None or (fault is ReplyLost and dice.random() < 0.5) else None
            if fault or isinstance(commands[0], Find):
                raise (fault or NotSent)("at random")
            return replies

        monkeypatch.setattr(impatient, "send", faulty)
        for _ in range(200):
            impatient.clock.advance(7)
            try:
                added(revenue, Decimal("0.01"))
            except Unavailable:
                continue
        monkeypatch.undo()
        assert totals(added(revenue)) == [2] * 3


class TestAway:
    def test_values_wait_and_keep_their_times(self, impatient, monkeypatch):
        revenue = series()
        monkeypatch.setattr(impatient, "send", away)
        with pytest.raises(Unavailable, match="'revenue': 2 values with the sum 3 will be written later"):
            added(revenue, 1, 2)
        impatient.clock.advance(60)
        revenue.add(4)
        monkeypatch.undo()
        assert [point.value for point in added(revenue).points("2m", step="1m")] == [3, 4]

    def test_a_long_outage_takes_bounded_memory_and_loses_nothing(self, impatient):
        revenue = series(keep={"1m": "1h", "1h": "2d"})
        tracemalloc.start(8)
        try:
            for _ in range(24 * 600):
                revenue.add()
                impatient.clock.advance(6)
            snapshot = tracemalloc.take_snapshot()
        finally:
            tracemalloc.stop()
        of_this_loop = tracemalloc.Filter(True, __file__, all_frames=True)  # not what other tests' threads allocate
        assert 10_000 < sum(trace.size for trace in snapshot.filter_traces([of_this_loop]).traces) < 500_000
        assert [point.value for point in added(revenue).points("25h")] == [600] * 24 + [0]
        assert [point.value for point in revenue.points("1h")] == [10] * 59 + [0]


WRITER = """
from decimal import Decimal
revenue = Series("revenue", {"10s": "1h", "1m": "1d", "1h": "90d"}, flush_interval=0.002)
say("ready")
for number in range(int(next(orders()))):
    revenue.add(Decimal("0.10"))
    if number % 50 == 0:
        revenue.flush()
"""
FORKING = """
import atexit, os, warnings
from tests.support.processes import no_threads
atexit.register(no_threads().__enter__)
warnings.simplefilter("ignore", DeprecationWarning)
revenue = Series("revenue", {"10s": "1h", "1m": "1d", "1h": "90d"}, flush_interval=3600)
revenue.add(5)
child = os.fork()
revenue.add(10 if child else 100)
if child:
    assert os.waitpid(child, 0)[1] == 0
"""
AWAY_AT_EXIT = """
import logging
from dref_django import backends
from dref_django.backends.retry import NotSent
class Tell(logging.Handler):
    def emit(self, record):
        say("log", record.getMessage())
        Series("warnings").add()
def away(*_):
    raise NotSent("away")
logging.getLogger("dref_django").addHandler(Tell())
backends.get_backend().send = away
Series("revenue", flush_interval=3600).add(5)
"""


class TestProcesses:
    @pytest.mark.trial
    @pytest.mark.parametrize("kind", [*SERVED, "cluster"])
    def test_eight_writers(self, request, kind):
        count = 10 * repeats(50)
        with installed(make(kind, request)) as backend, ExitStack() as stack:
            children = [stack.enter_context(Child(WRITER, backend)) for _ in range(8)]
            for child in children:
                child.hears("ready")
            for child in children:
                child.tell(str(count))
            assert [child.ends(2 * PATIENCE) for child in children] == [0] * 8
            assert totals(series()) == [8 * count * Decimal("0.10")] * 3

    def test_the_exit_writes_and_a_forked_child_takes_nothing_along(self, served_backend):
        with Child(FORKING, served_backend) as child:
            assert child.ends() == 0
        assert totals(series()) == [115] * 3

    def test_a_value_of_a_later_exit_handler_is_written(self, request):
        program = (
            'from dref_django.core.process.lifecycle import end_process\nend_process()\nSeries("revenue").add(3)\n'
        )
        with installed(make("redis", request)) as backend, Child(program + "import os\nos._exit(0)", backend) as child:
            assert child.ends() == 0
            assert series().total("24h") == 3

    def test_what_the_exit_cannot_write_is_logged(self, impatient):
        with Child(AWAY_AT_EXIT, impatient) as child:
            assert "1 value with the sum 5 may be lost, since the process is exiting" in child.hears("log")[0]
            assert child.ends() == 0

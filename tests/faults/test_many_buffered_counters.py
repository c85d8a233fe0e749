"""Buffered counters are written in parts, so that a failure costs at most the part in flight."""

import collections
from unittest import mock

import pytest

from dref_django import Counter, DRef, OutcomeUnknown, Unavailable
from dref_django.backends import get_backend
from dref_django.backends.retry import ReplyLost
from dref_django.core.clock import clock
from dref_django.refs.flush_parts import PART_SIZE
from dref_django.refs.ref import values_of
from dref_django.refs.write_behind import write_behind
from tests.backends.redis.replica_waits import short_wait_for_replicas
from tests.faults.time_limits import time_limit
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER
from tests.support.servers import RedisCluster

MANY = 20_000
READABLE = 1000
"""Characters in a line of the log."""


def counted(number, using="default"):
    """Buffered counters that have each been incremented once."""
    counters = [Counter(f"views:{pk}", flush_interval=FOR_EVER, using=using) for pk in range(number)]
    for counter in counters:
        counter.increment()
    return counters


def stored(counters):
    """How many counters have each stored value."""
    return dict(collections.Counter(values_of(counters)))


def failing(backend, *failures):
    """Makes the next writes fail in turn. None lets one pass."""
    remaining = iter(failures)
    send = backend.send

    def sending(commands, *rest):
        if hasattr(commands[0], "amount") and (failure := next(remaining, None)):
            raise failure
        return send(commands, *rest)

    return mock.patch.object(backend, "send", sending)


@pytest.fixture
def backend(request):
    with installed(make("memory", request)) as made:
        yield made


@pytest.mark.trial
def test_all_counts_of_an_outage_are_stored_once(lab, caplog):
    with lab.here() as alias:
        backend = get_backend(alias)
        probe = Counter("probe", using=alias)
        probe.increment()
        lab.server.kill()
        counters = counted(MANY, alias)
        with time_limit(0.5, alias):
            with pytest.raises(Unavailable):
                probe.get()
            write_behind.flush_and_log(backend)
        assert "and 245 more: not written" in caplog.text
        assert "19,750 more counters are not written yet" in caplog.text
        assert max(map(len, caplog.messages)) < READABLE

        lab.server.start()
        assert write_behind.flush(backend) == []
        assert stored(counters) == {1: MANY}


@pytest.mark.trial
def test_dead_shard_holds_up_only_its_own_counters(request, monkeypatch):
    with (
        RedisCluster(
            appendonly=True, extra=("--cluster-require-full-coverage", "no", "--appendfsync", "no")
        ) as cluster,
        installed(make("redis", request, options={"URL": cluster.url})) as backend,
    ):
        dead = cluster.nodes[2]
        Counter("probe").increment()
        dead.kill()
        counters = counted(MANY)
        held_up = {each.name for each in counters if backend.shard(each.name) == ("127.0.0.1", dead.port)}
        execute = backend.execute

        def brief_on_dead_shard(commands):
            return execute(commands, timeout=0.5 if commands[0].name in held_up else None)

        with monkeypatch.context() as patch:
            patch.setattr(backend, "execute", brief_on_dead_shard)
            with pytest.raises(Unavailable):
                DRef(min(held_up)).get()
            _, left = write_behind.flush(backend)
        assert str(left) == f"{len(held_up) - 1:,} more counters are not written yet."
        assert stored([each for each in counters if each.name not in held_up]) == {1: MANY - len(held_up)}

        cluster.start()
        assert write_behind.flush(backend) == []
        assert stored(counters) == {1: MANY}


def test_lost_reply_counts_nothing_twice(lab):
    with lab.here() as alias:
        counters = counted(2 * PART_SIZE, alias)
        dropped = lab.proxy.drop_replies(b"views:0")
        Counter("probe", using=alias).increment()
        assert write_behind.flush(get_backend(alias)) == []
        assert dropped.is_set()
        assert stored(counters) == {1: 2 * PART_SIZE}


def test_missing_replica_neither_ends_a_flush_nor_delays_each_part(request):
    with installed(make("redis", request, options={"WAIT_REPLICAS": 1})) as backend, short_wait_for_replicas():
        counters = counted(4 * PART_SIZE)
        errors = write_behind.flush(backend)
        assert ["WAIT_REPLICAS" in str(error) for error in errors] == [True] * 2
        assert stored(counters) == {1: 4 * PART_SIZE}


@pytest.mark.parametrize(
    ("failures", "at_first", "in_the_end"),
    [
        ([Unavailable], 0, 4),
        ([None, Unavailable], 1, 4),
        ([ReplyLost], 3, 3),
        ([ReplyLost, None, ReplyLost], 2, 2),
        ([ReplyLost, ReplyLost], 0, 2),
        ([MemoryError], 3, 3),
        ([MemoryError, MemoryError], 0, 2),
    ],
)
def test_failure_costs_only_its_part(backend, failures, at_first, in_the_end, caplog):
    counters = counted(4 * PART_SIZE)
    with failing(backend, *failures):
        write_behind.flush_and_log(backend)
    assert sum(values_of(counters)) == at_first * PART_SIZE
    assert max(map(len, caplog.messages)) < READABLE
    write_behind.flush_and_log(backend)
    assert stored(counters)[1] == in_the_end * PART_SIZE


def test_silent_server_gets_no_second_part_until_it_answers(backend):
    counters = counted(4 * PART_SIZE)
    with time_limit(0.01), mock.patch.object(backend, "send", side_effect=ReplyLost):
        for _ in range(3):
            write_behind.flush(backend)
    assert write_behind.flush(backend) == []
    assert stored(counters) == {0: PART_SIZE, 1: 3 * PART_SIZE}


EXITING = """
import logging, sys
from dref_django import Counter
logging.getLogger("dref_django").addHandler(logging.StreamHandler(sys.stdout))
logging.getLogger("dref_django").propagate = False
for pk in range(1000):
    Counter(f"views:{pk}", flush_interval=3600).increment()
"""


def test_exit_during_an_outage_says_how_many_are_lost(redis_lab):
    redis_lab.proxy.refuse()
    assert "increments are lost: 1000" in redis_lab.run_python(EXITING, proxied=True, timeout=0.1)


def test_late_replies_do_not_end_a_flush_while_replicas_are_missing(backend, monkeypatch):
    monkeypatch.setattr("dref_django.refs.flush_parts.LARGE_PART_SIZE", PART_SIZE)
    counters = counted(4 * PART_SIZE)
    with failing(backend, OutcomeUnknown("no replica has confirmed it"), ReplyLost, ReplyLost):
        write_behind.flush(backend)
    assert stored(counters[-PART_SIZE:]) == {1: PART_SIZE}


def test_unexpected_exception_costs_another_backend_nothing(backend, request):
    with installed(make("memory", request, alias="other"), "other"):
        counted(1)
        bystanders = counted(1, "other")
        with failing(backend, MemoryError):
            write_behind.flush_and_log()
        assert stored(bystanders) == {1: 1}


def test_outage_ends_the_search_for_a_rejected_counter(backend):
    DRef("views:0").set("words")
    _, *others = counted(PART_SIZE)
    with failing(backend, None, None, Unavailable):
        lost, _, left = map(str, write_behind.flush(backend))
    assert "'views:0': 1 could not be added and is lost" in lost
    assert left == "248 more counters are not written yet."
    assert write_behind.flush(backend) == []
    assert stored(others) == {1: PART_SIZE - 1}


def test_skipped_counters_wait_for_another_interval(backend):
    counters = counted(2 * PART_SIZE)
    due = clock() + FOR_EVER
    with failing(backend, Unavailable):
        write_behind.flush(backend)
    assert write_behind.flush(backend, due=due) == []
    assert stored(counters) == {0: 2 * PART_SIZE}

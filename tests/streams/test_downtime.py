"""Which reads fail immediately during an outage, and what ends it."""

from contextlib import closing

import pytest
from asgiref.sync import async_to_sync

from dref_django import Unavailable
from dref_django.core.commands import Add, Scan
from dref_django.streams import downtime
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until
from tests.support.scripted import ScriptedBackend, settle


class TwoShards(ScriptedBackend):
    """A name's first letter is its shard. The probe fails while `unreachable_now` is set; other callers get answers."""

    def shard(self, name):
        return name[0]


@pytest.fixture
def backend():
    with closing(TwoShards()) as backend:
        backend.unreachable_now = True
        yield backend


@pytest.fixture
def outages(backend):
    """The outage of the shard "a" is known."""
    with closing(downtime.Downtime(backend)) as outages:
        fail(outages)
        yield outages


def fail(outages):
    outages.record_failure(["a1"], Unavailable("down"), downtime.clock() - FOR_EVER)


def fails_at_once(outages, name):
    try:
        with outages.reading([name]):
            return False
    except Unavailable:
        return True


def test_outage_of_one_shard_fails_no_read_of_another(outages):
    assert (fails_at_once(outages, "a2"), fails_at_once(outages, "b1")) == (True, False)


@pytest.mark.parametrize("is_async", [False, True])
def test_any_answer_of_the_shard_ends_its_outage(backend, outages, is_async):
    execute = async_to_sync(backend.aexecute) if is_async else backend.execute
    for others in ([Add("b1", 1)], [Scan("a")]):
        execute(others)
        assert fails_at_once(outages, "a1")
    execute([Add("a2", 1)])
    assert not fails_at_once(outages, "a1")
    fail(outages)  # a read that began before the answer
    assert not fails_at_once(outages, "a1")


def test_answer_through_the_connection_of_a_transaction_ends_no_outage(backend, outages, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(backend, "is_joined", lambda: True)
        backend.execute([Add("a1", 1)])
    assert fails_at_once(outages, "a1")


def test_transaction_reads_through_its_own_connection_during_an_outage(backend, outages, monkeypatch):
    monkeypatch.setattr(backend, "is_joined", lambda: True)
    assert not fails_at_once(outages, "a1")


def test_outage_stays_over_until_the_next_one(backend, outages, monkeypatch):
    now = downtime.clock()
    monkeypatch.setattr(downtime, "clock", lambda: now)
    backend.unreachable_now = False
    wait_until(lambda: not fails_at_once(outages, "a1"), "the answer to the probe", PATIENCE)
    settle()
    now += FOR_EVER
    assert not fails_at_once(outages, "a1")
    backend.unreachable_now = True
    outages.record_failure(["a1"], Unavailable("down"), now)
    assert not fails_at_once(outages, "a1"), "it may be a short failover"
    now += FOR_EVER
    assert fails_at_once(outages, "a1")


def test_calls_are_not_observed_once_the_outage_is_over(backend, outages, monkeypatch):
    def is_unobserved():
        backend.execute([Add("a1", 1)])
        return backend.on_answer is None

    backend.unreachable_now = False
    later = downtime.clock() + FOR_EVER
    monkeypatch.setattr(downtime, "clock", lambda: later)
    wait_until(is_unobserved, "the end of the probe", PATIENCE)

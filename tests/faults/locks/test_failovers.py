"""Work ends after Redis' primary or Raft's leader was killed, and before another server has taken over."""

from collections.abc import Callable
from contextlib import contextmanager, suppress
from typing import NamedTuple

import pytest
import redis

from dref_django import DRef, OutcomeUnknown, Unavailable, backends, lock, once
from dref_django.core.commands import Write
from dref_django.locks.inspection import lock_info
from tests.backends.raft.clusters import Cluster
from tests.backends.redis.sentinels import sentinel  # noqa: F401
from tests.support.effort import THOROUGH
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = [pytest.mark.trial, pytest.mark.skipif(not THOROUGH, reason="runs with THOROUGH=1")]

TIMEOUT = 2


class Failover(NamedTuple):
    kill: Callable
    """Kills the server that takes writes. No other takes over yet."""
    allow: Callable
    """Lets another server take over."""


@contextmanager
def through_sentinel(request, settings):
    watching, primary = request.getfixturevalue("sentinel")
    options = {"URL": "redis://shop/0", "SENTINELS": [("127.0.0.1", watching.port)]}
    settings.DREF_BACKEND = {"BACKEND": "redis", "TIMEOUT": TIMEOUT, "OPTIONS": options}

    def kill():
        with redis.Redis.from_url(primary.url) as client:
            client.set("written last", 1)  # WAIT is for the writes of its own connection
            assert client.wait(1, int(PATIENCE * 1000)) == 1
        primary.kill()

    yield Failover(kill, watching.allow_fail_over)


@contextmanager
def on_raft(request, settings):
    with Cluster(request.getfixturevalue("tmp_path"), bare=True) as cluster:
        nodes = cluster.start_all()
        wait_until(lambda: cluster.has_caught_up(3), "all nodes to vote", PATIENCE)
        options = cluster.options(0, ROLE="client")
        settings.DREF_BACKEND = {
            "BACKEND": "raft",
            "KEY_PREFIX": cluster.prefix,
            "TIMEOUT": TIMEOUT,
            "OPTIONS": options,
        }

        def kill():
            leader = nodes.pop(cluster.leader())
            nodes[0].freeze()  # without a quorum, the election outlasts TIMEOUT on any machine
            leader.kill()

        def allow():
            nodes[0].thaw()

        yield Failover(kill, allow)


@pytest.fixture(params=[through_sentinel, on_raft], ids=["sentinel", "raft"])
def failover(request, settings):
    with request.param(request, settings) as made:
        wait_until(lambda: is_free("warm-up"), "the backend", PATIENCE)
        yield made
        backends.reset()


def is_free(name, kind="lock"):
    with suppress(Unavailable):
        return lock_info(name, kind=kind) is None
    return False


def test_once_that_has_succeeded_does_not_run_again(failover):
    job = once("checkout", ttl=FOR_EVER)
    with pytest.raises((Unavailable, OutcomeUnknown), match="has succeeded"):
        job.run(failover.kill)
    failover.allow()
    wait_until(lambda: is_free("checkout", "once"), "the release", PATIENCE)
    assert job.run(lambda: "again") is None


def test_once_that_has_failed_runs_again(failover):
    def body():
        failover.kill()
        raise KeyError

    job = once("invoice", ttl=FOR_EVER)
    with pytest.raises(KeyError):
        job.run(body)
    failover.allow()
    wait_until(lambda: is_free("invoice", "once"), "the release", PATIENCE)
    assert job.run(lambda: "sent") == "sent"


def test_lock_is_free_after_its_block(failover):
    with lock("report", ttl=FOR_EVER):
        failover.kill()
    failover.allow()
    wait_until(lambda: is_free("report"), "the release", PATIENCE)


def test_edit_that_has_written_ends_normally(failover, monkeypatch):
    def kill_after_the_write(executed):
        if isinstance(executed.commands[0], Write) and executed.commands[0].name == "balance":
            failover.kill()

    monkeypatch.setattr("dref_django.refs.editing.EDIT_TTL", FOR_EVER)
    monkeypatch.setattr(backends.get_backend(), "observers", (kill_after_the_write,))
    balance = DRef("balance", default=0)
    with balance.edit() as draft:
        draft.value += 1
    with pytest.raises(Unavailable):
        balance.get()
    failover.allow()
    wait_until(lambda: is_free("balance", "ref"), "the release", PATIENCE)
    assert balance.get() == 1

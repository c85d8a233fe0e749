"""The server always rejects one lock, so each attempt to acquire it leaves a release that can never succeed."""

# ruff: noqa: F811 -- the fixture is imported

from contextlib import suppress

import pytest
import redis

from dref_django import DRefError, OutcomeUnknown, lock
from dref_django.backends.redis.keys import Keys
from dref_django.core.commands import Acquire, Release
from dref_django.locks.leases.renewal import renewer_of
from tests.locks.outages import assert_freed_after_a_long_outage, backend, having, leases, refuse  # noqa: F401
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


def fail_to_acquire(name):
    with pytest.raises(DRefError):
        lock(name, ttl=FOR_EVER).acquire()


def lose_the_grants(backend, *names):
    backend.lose_replies = having(Acquire)
    refuse(backend, Release)
    for name in names:
        fail_to_acquire(name)


def reject(backend, error, name):
    def raise_for_name(commands):
        if having(Acquire, Release, name=name)(commands):
            raise error
        return False

    backend.lose_replies = having()
    backend.lose_requests = raise_for_name


def until_nothing_waits(backend):
    wait_until(lambda: not renewer_of(backend)._releases.jobs(), "the end of the retries", PATIENCE)


def test_releases_of_damaged_keys_are_given_up_without_pauses(redis_backend, redis_server, caplog):
    names = [f"damaged{number}" for number in range(int(2 * PATIENCE))]  # too many for one per second
    with redis.Redis.from_url(redis_server.url) as client:
        for name in names:
            client.set(Keys(redis_backend.params.key_prefix, 0).lease(f"lock:{name}"), "text", ex=3600)
    for name in names:
        fail_to_acquire(name)
    until_nothing_waits(redis_backend)
    assert "could not be released and will expire" in caplog.text


@pytest.mark.parametrize("before", [0, 1, 3])
def test_lease_whose_reply_was_lost_is_freed_among_rejected_ones(backend, before):
    lose_the_grants(backend, *(f"bad{number}" for number in range(before)), "good", "bad", "bad")
    assert "lock:good" in leases(backend)
    reject(backend, DRefError("rejected"), "bad")
    until_nothing_waits(backend)
    assert "lock:good" not in leases(backend)


@pytest.mark.parametrize("error", [OutcomeUnknown("no reply"), OSError("unreachable")], ids=repr)
def test_other_errors_of_a_project_s_backend_are_outages(backend, error):
    lose_the_grants(backend, "a")
    reject(backend, error, "a")
    assert_freed_after_a_long_outage(backend)


def test_rejected_release_of_a_held_lock_is_retried(backend):
    with suppress(DRefError), lock("a", ttl=FOR_EVER):
        reject(backend, DRefError("rejected"), "a")
    assert_freed_after_a_long_outage(backend)

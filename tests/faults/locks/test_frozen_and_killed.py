"""Holders and waiters that freeze or die, as real processes."""

import time

import pytest

from dref_django.locks.inspection import lock_info
from tests.faults.locks.conftest import LockSite
from tests.faults.locks.holders import Holder
from tests.locks.observing import until_awaited
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until


def freeze_for(holder: Holder, seconds: float) -> None:
    holder.freeze()
    thawed_at = time.monotonic() + seconds
    wait_until(lambda: time.monotonic() > thawed_at, "the lease to be over", PATIENCE)


@pytest.mark.trial
class TestFrozenHolder:
    def test_learns_its_loss_before_its_next_guarded_statement(self, site: LockSite) -> None:
        holder = site.holder()
        holder.acquire("h", "a", ttl=1)
        freeze_for(holder, 1.2)
        holder.tell("check", "h")  # the first thing that it will do
        holder.thaw()
        assert not holder.expect("checked", "h")["held"]
        holder.expect("lost", "h")

    def test_another_gets_the_lock_only_when_the_lease_ran_out(self, site: LockSite) -> None:
        holder, waiter = site.holder(), site.holder()
        first = holder.acquire("h", "a", ttl=1)
        holder.freeze()
        found = lock_info("a")
        assert found is None or found.left <= 1
        waiter.wait_for("w", "a")
        second = waiter.expect("acquired", "w")
        holder.tell("check", "h")
        holder.thaw()
        assert not holder.expect("checked", "h")["held"]
        assert second["token"] > first["token"]
        assert (
            second["at"] >= holder.expect("lost", "h")["trusted_until"]
        )  # when the holder's own window had closed, too

    @pytest.mark.parametrize("is_frozen", [False, True])
    def test_another_gets_the_lock_only_after_at_most(self, site: LockSite, is_frozen: bool) -> None:
        holder, waiter = site.holder(), site.holder()
        holder.tell("acquire", "h", name="a", ttl=FOR_EVER, timeout=PATIENCE, at_most=1)
        holder.expect("acquired", "h")
        if is_frozen:
            holder.freeze()
        second = waiter.acquire("w", "a")
        holder.tell("check", "h")
        holder.thaw()
        assert not holder.expect("checked", "h")["held"]
        assert second["at"] >= holder.expect("lost", "h")["trusted_until"]

    def test_pause_shorter_than_the_lease_loses_nothing(self, site: LockSite) -> None:
        holder = site.holder()
        holder.acquire_and_renew_often("h", "a")
        freeze_for(holder, 0.3)  # it misses renewals
        holder.tell("check", "h")
        holder.thaw()
        assert holder.expect("checked", "h")["held"]
        holder.until_renewed("h")
        holder.tell("release", "h")
        holder.expect("released", "h")

    def test_late_release_touches_nothing_of_the_next_holder(self, site: LockSite) -> None:
        holder, other = site.holder(), site.holder()
        holder.acquire("h", "a", ttl=1)
        holder.freeze()
        second = other.acquire("o", "a")
        holder.tell("release", "h")
        holder.thaw()
        assert holder.expect("failed", "h")["error"] == "LockLost"
        found = lock_info("a")
        assert found is not None
        assert found.token == second["token"]
        other.tell("check", "o")
        assert other.expect("checked", "o")["held"]


@pytest.mark.trial
class TestFrozenWaiter:
    def test_is_passed_over_and_served_when_it_is_back(self, site: LockSite) -> None:
        holder, frozen, waiter = site.holder(), site.holder(), site.holder()
        holder.acquire("h", "a")
        frozen.wait_for("f", "a", ttl=1)
        until_awaited("a", 1)
        waiter.wait_and_recheck_often("w", "a")
        until_awaited("a", 2)
        frozen.freeze()
        holder.tell("release", "h")
        waiter.expect("acquired", "w")
        frozen.thaw()
        waiter.tell("release", "w")
        frozen.expect("acquired", "f")


class TestKilled:
    def test_holder(self, site: LockSite) -> None:
        holder, waiter = site.holder(), site.holder()
        first = holder.acquire("h", "a", ttl=2)
        waiter.wait_for("w", "a")
        until_queued_or_served([waiter])
        holder.kill()
        second = waiter.expect("acquired", "w")
        assert second["token"] > first["token"]

    @pytest.mark.trial
    def test_head_of_the_queue(self, site: LockSite) -> None:
        self.assert_queue_survives(site, victim=0)

    @pytest.mark.trial
    def test_middle_of_the_queue(self, site: LockSite) -> None:
        self.assert_queue_survives(site, victim=1)

    @staticmethod
    def assert_queue_survives(site: LockSite, victim: int) -> None:
        holder = site.holder()
        holder.acquire("h", "a")
        waiters = [site.holder() for _ in range(3)]
        for number, waiter in enumerate(waiters):
            waiter.wait_and_recheck_often("w", "a", ttl=1 if number == victim else FOR_EVER)
            until_awaited("a", number + 1)
        waiters.pop(victim).kill()
        holder.tell("release", "h")
        tokens = []
        while waiters:
            (served,) = wait_for_one(waiters)
            tokens.append(served.expect("acquired", "w")["token"])
            served.tell("release", "w")
            served.expect("released", "w")
            waiters.remove(served)
        assert tokens == sorted(set(tokens))

    @pytest.mark.trial
    def test_everybody(self, site: LockSite) -> None:
        victims = [site.holder() for _ in range(3)]
        victims[0].acquire("h", "a", ttl=1)
        for number, waiter in enumerate(victims[1:]):
            waiter.wait_for("w", "a", ttl=1)
            until_queued_or_served(victims[1 : number + 2])
        for victim in victims:
            victim.kill()
        site.holder().acquire("h", "a")


def wait_for_one(waiters: list[Holder]) -> list[Holder]:
    """The one that was served."""
    wait_until(lambda: any(waiter.has_said("acquired", "w") for waiter in waiters), "a waiter to be served", PATIENCE)
    return [waiter for waiter in waiters if waiter.has_said("acquired", "w")]


def until_queued_or_served(waiters: list[Holder]) -> None:
    """For those behind a short lease, which may run out early on a busy machine."""

    def have_asked() -> bool:
        found = lock_info("a")
        served = sum(waiter.has_said("acquired", "w") for waiter in waiters)
        return served + (found.waiters if found else 0) >= len(waiters)

    wait_until(have_asked, f"{len(waiters)} waiters", PATIENCE)

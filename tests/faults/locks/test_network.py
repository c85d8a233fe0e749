"""Servers that restart, connections that end or go silent, clocks that step."""

import pytest
import redis

from dref_django.backends.redis.keys import Keys
from dref_django.core.clock import clock
from tests.faults.locks.conftest import Gap, LockSite, OwnServer
from tests.locks.observing import until_awaited
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.proxy import TcpProxy
from tests.support.servers import HasUrl, RedisServer


@pytest.mark.trial
class TestSilence:
    def test_lock_counts_as_lost_before_the_server_grants_it_again(self, gap: Gap) -> None:
        cut_off, other = gap.site.holder(**gap.through), gap.site.holder()
        cut_off.acquire("h", "a", ttl=2)
        gap.proxy.blackhole()
        silent_at = clock()
        other.wait_for("o", "a")
        lost = cut_off.expect("lost", "h")
        granted = other.expect("acquired", "o")
        assert lost["trusted_until"] < granted["at"]
        assert lost["trusted_until"] - silent_at <= 2
        cut_off.tell("check", "h")
        assert not cut_off.expect("checked", "h")["held"]

    def test_silence_shorter_than_the_window_loses_nothing(self, gap: Gap) -> None:
        """What was swallowed is sent again on another connection."""
        holder = gap.site.holder(**gap.through)
        holder.acquire_and_renew_often("h", "a")
        holder.until_renewed("h")
        gap.proxy.blackhole()
        wait_until(lambda: gap.proxy.robbed > 0, "a renewal to get lost", PATIENCE)
        gap.proxy.heal()
        holder.until_renewed("h")

    def test_waiter_outlives_a_connection_that_is_cut(self, gap: Gap) -> None:
        holder, waiter = gap.site.holder(), gap.site.holder(**gap.through)
        holder.acquire("h", "a")
        waiter.wait_and_recheck_often("w", "a")
        until_awaited("a")
        gap.proxy.cut()
        holder.tell("release", "h")
        assert waiter.expect("acquired", "w")

    def test_waiters_that_hear_no_wake_up_are_served_by_their_own_look(
        self, redis_site: LockSite, redis_proxy: TcpProxy, redis_server: HasUrl
    ) -> None:
        """The listener's connection hears nothing; commands go through."""
        holder, waiter = redis_site.holder(), redis_site.holder(URL=redis_proxy.through(redis_server.url))
        holder.acquire("h", "a")
        waiter.wait_and_recheck_often("w", "a")
        until_awaited("a")
        with redis.Redis.from_url(redis_server.url) as client:
            channels = Keys(redis_site.setting["KEY_PREFIX"], 0).wake_channels
            wait_until(lambda: bool(client.pubsub_channels(channels + b"*")), "the listener", PATIENCE)
            client.client_kill_filter(_type="pubsub", skipme=True)
            redis_proxy.refuse()  # nor does a new listener come through
            holder.tell("release", "h")
            holder.expect("released", "h")
            redis_proxy.accept()
        waiter.expect("acquired", "w")


class TestServer:
    @pytest.mark.trial
    def test_restart_within_the_window_loses_nothing(self, own_server: OwnServer) -> None:
        server, site = own_server
        holder = site.holder()
        holder.acquire_and_renew_often("h", "a")
        server.kill()
        server.start()
        holder.until_renewed("h")

    def test_waiter_outlives_a_restart(self, own_server: OwnServer) -> None:
        server, site = own_server
        holder, waiter = site.holder(), site.holder()
        holder.acquire("h", "a")
        waiter.wait_and_recheck_often("w", "a")
        until_awaited("a")
        server.kill()
        server.start()
        holder.tell("release", "h")
        holder.expect("released", "h")
        waiter.expect("acquired", "w")

    @pytest.mark.trial
    def test_tokens_rise_over_crashes(self, own_server: OwnServer) -> None:
        server, site = own_server
        tokens = []
        holder = site.holder()
        for number in range(3):
            key = f"h{number}"
            tokens.append(holder.acquire(key, "a")["token"])
            holder.tell("release", key)
            holder.expect("released", key)
            server.kill()
            server.start()
        assert tokens == sorted(set(tokens))

    @pytest.mark.trial
    def test_server_that_forgot_everything_is_a_loud_loss_and_tokens_rise_all_the_same(
        self, own_redis: tuple[RedisServer, LockSite]
    ) -> None:
        server, site = own_redis
        holder, other = site.holder(), site.holder()
        first = holder.acquire_and_renew_often("h", "a")
        with redis.Redis.from_url(server.url) as client:
            client.flushall()
        holder.expect("lost", "h")
        assert other.acquire("o", "a")["token"] > first["token"]


@pytest.mark.trial
class TestConnections:
    def test_killed_by_the_server(self, redis_site: LockSite, redis_server: HasUrl) -> None:
        holder = redis_site.holder()
        holder.acquire_and_renew_often("h", "a")
        with redis.Redis.from_url(redis_server.url) as client:
            for _ in range(10):
                client.client_kill_filter(_type="normal", skipme=True)
                client.client_kill_filter(_type="pubsub", skipme=True)
                holder.until_renewed("h")

    @pytest.mark.parametrize("gap", ["nodes"], indirect=True)
    def test_cut_again_and_again(self, gap: Gap) -> None:
        holder = gap.site.holder(**gap.through)
        holder.acquire_and_renew_often("h", "a")
        for _ in range(10):
            gap.proxy.cut()
            holder.until_renewed("h")


@pytest.mark.trial
class TestClock:
    @pytest.mark.parametrize("step", [3600, -3600])
    def test_of_one_host_that_steps_by_an_hour_changes_nothing(self, site: LockSite, step: float) -> None:
        odd, even = site.holder(), site.holder()
        first = odd.acquire_and_renew_often("o", "a")
        odd.tell("step", "", seconds=step)
        odd.expect("stepped")
        even.wait_for("e", "a")
        until_awaited("a")
        odd.until_renewed("o")
        assert not even.has_said("acquired", "e")
        odd.tell("release", "o")
        second = even.expect("acquired", "e")
        assert first["token"] < second["token"] < first["token"] + abs(step) / 2 * 1e6
        odd.wait_for("again", "a")
        even.tell("release", "e")
        assert odd.expect("acquired", "again")["token"] > second["token"]

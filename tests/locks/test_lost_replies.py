"""Answers that get lost on the way: commands on leases may be said again, and nobody is told a loss that was none."""

from collections.abc import Iterator

import pytest
from pytest_django.fixtures import Settings

from dref_django import DRef, Unavailable, backends, lock
from dref_django.core.commands import Acquire, Release, Renew, Reply, Status
from dref_django.locks.inspection import lock_info
from tests.locks.renewing import until_renewed
from tests.locks.scripted import ScriptedLockBackend, once
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.proxy import TcpProxy
from tests.support.servers import HasUrl


class TestScripted:
    @pytest.mark.parametrize("kind", [Acquire, Renew, Release])
    @pytest.mark.usefixtures("frequent_renewals")
    def test_lost_reply_is_no_loss(self, kind: type, scripted: ScriptedLockBackend) -> None:
        scripted.lose_replies = once(kind)
        with lock("a", ttl=FOR_EVER) as held:
            until_renewed(held, 2)
            held.check()
        assert lock_info("a") is None

    @pytest.mark.parametrize("kind", [Acquire, Renew, Release])
    @pytest.mark.usefixtures("frequent_renewals")
    def test_lost_request_is_no_loss(self, kind: type, scripted: ScriptedLockBackend) -> None:
        scripted.lose_requests = once(kind)
        with lock("a", ttl=FOR_EVER) as held:
            until_renewed(held, 2)
            held.check()
        assert lock_info("a") is None

    async def test_async_release_whose_reply_is_lost_is_no_loss(self, scripted: ScriptedLockBackend) -> None:
        scripted.lose_replies = once(Release)
        async with lock("a"):
            pass
        await lock("a", timeout=0).aacquire()

    def test_token_stays_the_same_when_the_grant_was_lost_on_the_way(self, scripted: ScriptedLockBackend) -> None:
        scripted.lose_replies = once(Acquire)
        with lock("a") as held:
            found = lock_info("a")
            assert found is not None
            assert found.token == held.token


class TestOutOfReach:
    @pytest.fixture
    def outage_in_the_queue(self, scripted, monkeypatch):
        """Every lease is taken. The backend is down when a caller joins the queue, and then the lease is free."""
        monkeypatch.setattr("dref_django.streams.outages.RETRY", 0)
        failures = [Reply(Status.HELD), Unavailable("scripted")]
        send = scripted.send

        def fail_or_send(commands, now, timeout):
            if not (failures and isinstance(commands[0], Acquire)):
                return send(commands, now, timeout)
            if isinstance(failure := failures.pop(0), Unavailable):
                raise failure
            return [failure]

        monkeypatch.setattr(scripted, "send", fail_or_send)

    def test_waiter_for_a_lock_outlasts_an_outage(self, outage_in_the_queue):
        with lock("a", timeout=PATIENCE) as held:
            held.check()

    def test_contended_update_does_not_wait_for_the_end_of_an_outage(self, outage_in_the_queue):
        ref = DRef("a", default=0)

        def overtaken(value):
            if value < 10:
                ref.set(value + 1)
            return -1

        with pytest.raises(Unavailable):
            ref.update(overtaken)

    def test_block_ends_though_the_release_cannot_be_sent(
        self, scripted: ScriptedLockBackend, settings: Settings, caplog: pytest.LogCaptureFixture
    ) -> None:
        settings.DREF_BACKEND = {"BACKEND": "tests.locks.scripted.ScriptedLockBackend", "TIMEOUT": 0.1}
        backend = backends.get_backend()
        assert isinstance(backend, ScriptedLockBackend)
        with lock("a", "b"):
            backend.lose_requests = lambda commands: True
        assert "could not be released and will expire" in caplog.text
        backend.lose_requests = lambda commands: False

    def test_release_of_a_handle_raises_and_can_be_repeated(self, settings: Settings) -> None:
        settings.DREF_BACKEND = {"BACKEND": "tests.locks.scripted.ScriptedLockBackend", "TIMEOUT": 0.1}
        backend = backends.get_backend()
        assert isinstance(backend, ScriptedLockBackend)
        guard = lock("a")
        held = guard.acquire()
        backend.lose_requests = lambda commands: True
        with pytest.raises(Unavailable):
            guard.release(held)
        backend.lose_requests = lambda commands: False
        guard.release(held)
        assert lock_info("a") is None
        backends.reset()

    def test_acquire_that_fails_leaves_nothing_behind(self, settings: Settings) -> None:
        settings.DREF_BACKEND = {"BACKEND": "tests.locks.scripted.ScriptedLockBackend", "TIMEOUT": 0.1}
        backend = backends.get_backend()
        assert isinstance(backend, ScriptedLockBackend)
        backend.lose_replies = lambda commands: isinstance(commands[0], Acquire)
        with pytest.raises(Unavailable):
            lock("a", ttl=FOR_EVER).acquire()
        backend.lose_replies = lambda commands: False
        with lock("a", timeout=PATIENCE):
            pass
        backends.reset()


class TestThroughAProxy:
    @pytest.fixture
    def proxy(self, redis_server: HasUrl, settings: Settings) -> Iterator[TcpProxy]:
        port = int(redis_server.url.rpartition(":")[2].partition("/")[0])
        with TcpProxy("127.0.0.1", port) as proxy:
            settings.DREF_BACKEND = {
                "BACKEND": "redis",
                "KEY_PREFIX": "locks-proxy",
                "TIMEOUT": PATIENCE,
                "OPTIONS": {"URL": proxy.through(redis_server.url)},
            }
            yield proxy
            backends.reset()

    def test_reply_of_acquire_and_release(self, proxy: TcpProxy) -> None:
        with lock("warm"):
            pass
        lost = proxy.drop_replies(matching=b"lock:proxied")
        with lock("proxied") as held:
            assert lost.is_set()
            held.check()
            lost = proxy.drop_replies(matching=b"lock:proxied")
        assert lost.is_set()
        with lock("proxied", timeout=0):
            pass

    async def test_async_reply_of_acquire_and_release(self, proxy: TcpProxy) -> None:
        async with lock("warm"):
            pass
        lost = proxy.drop_replies(matching=b"lock:aproxied")
        async with lock("aproxied"):
            assert lost.is_set()
            lost = proxy.drop_replies(matching=b"lock:aproxied")
        assert lost.is_set()
        async with lock("aproxied", timeout=0):
            pass

    @pytest.mark.usefixtures("frequent_renewals")
    def test_cut_connections_while_holding(self, proxy: TcpProxy) -> None:
        with lock("cut", ttl=FOR_EVER) as held:
            for _ in range(4):
                proxy.cut()
                until_renewed(held)
            held.check()

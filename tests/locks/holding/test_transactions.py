"""A lock taken inside `atomic()` is released when the outermost open transaction ends, however it ends."""

import gc
import threading
import unittest

import pytest
from django.db import Error, connection, connections, transaction
from django.test import TestCase

from dref_django import Lock, LockLost, LockTimeout, Semaphore, lock
from dref_django.core.commands import Release
from dref_django.core.hooks import transaction_end
from dref_django.locks.inspection import break_lock, lock_info, locks
from tests.app.models import Order
from tests.locks.conftest import InThread
from tests.locks.observing import is_free, until_free
from tests.support.patience import PATIENCE
from tests.support.processes import wait_until
from tests.support.shared_clock import SharedClock

pytestmark = [
    pytest.mark.django_db(transaction=True, databases=["default", "pg"]),
    pytest.mark.usefixtures("backend"),
    pytest.mark.parametrize("kind", ["memory", "redis"]),
]


@pytest.mark.usefixtures("clock")
class TestEnds:
    def test_commit(self) -> None:
        with transaction.atomic():
            with lock("a") as held:
                pass
            assert not is_free("a")
            held.check()
        assert is_free("a")

    def test_rollback(self) -> None:
        with pytest.raises(ZeroDivisionError), transaction.atomic():  # noqa: PT012
            with lock("a"):
                pass
            assert not is_free("a")
            raise ZeroDivisionError
        until_free("a")

    def test_rollback_because_the_block_raised(self) -> None:
        with pytest.raises(ZeroDivisionError), transaction.atomic(), lock("a"):
            raise ZeroDivisionError
        until_free("a")

    def test_set_rollback(self) -> None:
        with transaction.atomic():
            with lock("a"):
                transaction.set_rollback(True)
            assert not is_free("a")
        until_free("a")

    def test_outermost_counts_when_entered_in_a_savepoint(self) -> None:
        with transaction.atomic():
            with transaction.atomic(), lock("a"):
                pass
            assert not is_free("a")
        assert is_free("a")

    def test_savepoint_that_rolls_back_frees_nothing(self) -> None:
        with transaction.atomic():
            with pytest.raises(ZeroDivisionError), transaction.atomic(), lock("a"):
                raise ZeroDivisionError
            gc.collect()
            assert not is_free("a")
            with lock("a", timeout=0):
                pass
        assert is_free("a")

    def test_connection_that_closes(self) -> None:
        with pytest.raises(Error), transaction.atomic(using="pg"):  # noqa: PT012
            with lock("a"):
                pass
            connections["pg"].close()
            until_free("a")
            connections["pg"].cursor()
        connections["pg"].close()

    @pytest.mark.filterwarnings("ignore:unclosed database:ResourceWarning")  # that is what it does
    def test_thread_that_ends_in_its_transaction(self) -> None:
        def leave_open() -> None:
            transaction.atomic().__enter__()
            with lock("a"):
                pass
            assert not is_free("a")

        thread = threading.Thread(target=leave_open)
        thread.start()
        thread.join()
        gc.collect()
        until_free("a")

    def test_transaction_inside_the_block_ends_before_it(self) -> None:
        with lock("a"):
            with transaction.atomic():
                pass
            assert not is_free("a")
        assert is_free("a")

    def test_no_transaction_no_delay(self) -> None:
        with lock("a"):
            pass
        assert is_free("a")

    def test_at_least_counts_after_commit_and_after_rollback(self) -> None:
        with transaction.atomic(), lock("a", at_least=30):
            pass
        with pytest.raises(ZeroDivisionError), transaction.atomic(), lock("b", at_least=30):
            raise ZeroDivisionError
        for name in "ab":
            wait_until(lambda: (found := lock_info(name)) is not None and not found.held, "the release", PATIENCE)  # noqa: B023
            with pytest.raises(LockTimeout):
                lock(name, timeout=0).acquire()

    def test_handles_are_released_at_once(self) -> None:
        with transaction.atomic():
            guard = lock("a")
            guard.release(guard.acquire())
            assert is_free("a")


@pytest.mark.usefixtures("clock")
class TestSeveralDatabases:
    @pytest.mark.parametrize("outer", ["default", "pg"])
    def test_last_of_them_counts(self, outer: str) -> None:
        inner = "pg" if outer == "default" else "default"
        with transaction.atomic(using=outer):
            with transaction.atomic(using=inner), lock("a"):
                pass
            assert not is_free("a")
        assert is_free("a")

    def test_one_that_rolls_back_waits_for_the_other(self) -> None:
        with transaction.atomic():
            with pytest.raises(ZeroDivisionError), transaction.atomic(using="pg"), lock("a"):
                raise ZeroDivisionError
            assert not is_free("a")
        until_free("a")


class TestAgain:
    def test_loop_takes_the_same_name_many_times(self) -> None:
        tokens = set()
        with transaction.atomic():  # as ATOMIC_REQUESTS
            for _ in range(50):
                with lock("a", timeout=0) as held:
                    tokens.add(held.token)
            assert not is_free("a")
        assert len(tokens) == 1
        assert is_free("a")

    def test_function_with_a_lock_is_called_again(self) -> None:
        @lock("a", timeout=0)
        def step(number: int) -> int:
            return number

        with transaction.atomic():
            assert [step(number) for number in range(3)] == [0, 1, 2]
        assert is_free("a")

    def test_held_name_is_adopted_beside_a_new_one(self) -> None:
        with transaction.atomic():
            with lock("a"):
                pass
            with lock("a", "b", "c", timeout=0) as held:
                assert held.remaining() > 0
            for name in "abc":
                assert not is_free(name)
        for name in "abc":
            assert is_free(name)

    def test_other_threads_wait(self, in_thread: InThread) -> None:
        def enter() -> None:
            with lock("a", timeout=0):
                pass

        with transaction.atomic():
            with lock("a"):
                pass
            with pytest.raises(LockTimeout):
                in_thread(enter).result(PATIENCE)
        in_thread(enter).result(PATIENCE)

    def test_lock_that_was_lost_meanwhile_is_taken_anew(self, clock: SharedClock) -> None:
        with transaction.atomic():
            with transaction.atomic():
                with lock("a", ttl=300) as first:
                    pass
                transaction.set_rollback(True)  # else its loss would stop the commit
            break_lock("a")
            clock.advance(100)
            assert first.lost
            with lock("a", timeout=0) as second:
                assert second.token > first.token
            with lock("a", timeout=0) as third:
                assert third.token == second.token
        assert is_free("a")

    @pytest.mark.usefixtures("clock")
    def test_loss_that_only_the_release_shows_is_logged(self, caplog: pytest.LogCaptureFixture) -> None:
        with transaction.atomic():
            with lock("a"):
                pass
            transaction_end.first_at_commit([connections["default"]], lambda: break_lock("a"))
        assert "lost" in caplog.text

    def test_next_transaction_takes_it_anew(self) -> None:
        tokens = []
        for _ in range(2):
            with transaction.atomic(), lock("a", timeout=0) as held:
                tokens.append(held.token)
        assert tokens[0] < tokens[1]


class TestLoss:
    @pytest.mark.parametrize("using", ["default", "pg"])
    def test_known_loss_stops_the_commit(self, clock: SharedClock, using: str) -> None:
        hooks = []
        with pytest.raises(LockLost, match=r"lock 'a'.*rolled back"), transaction.atomic(using):  # noqa: PT012
            with lock("a", ttl=300), lock("b", ttl=300):
                Order.objects.using(using).create(name="billed")
                transaction.on_commit(lambda: hooks.append(1), using)
            break_lock("a")
            clock.advance(100)
        assert not Order.objects.using(using).exists()
        assert hooks == []
        assert is_free("b")
        assert connections[using].get_autocommit()

    def test_taking_it_anew_does_not_make_up_for_the_loss(self, clock: SharedClock) -> None:
        with pytest.raises(LockLost), transaction.atomic():  # noqa: PT012
            with lock("a", ttl=300):
                pass
            break_lock("a")
            clock.advance(100)
            with lock("a", timeout=0):
                pass
        assert is_free("a")

    def test_loss_that_the_block_has_raised_is_left_to_the_caller(self, clock: SharedClock) -> None:
        with transaction.atomic():
            with pytest.raises(LockLost), lock("a", ttl=300):  # noqa: PT012
                break_lock("a")
                clock.advance(100)
            Order.objects.create(name="failed")
        assert Order.objects.exists()


class TestRetry:
    @pytest.mark.parametrize("end", ["rollback", "close after the block", "close in the block"])
    def test_the_caller_has_released_when_the_transaction_is_over(self, backend, monkeypatch, end: str) -> None:
        releasing, execute = [], backend.execute

        def noting(commands, **options):
            releasing.extend(threading.current_thread() for each in commands if isinstance(each, Release))
            return execute(commands, **options)

        monkeypatch.setattr(backend, "execute", noting)
        with transaction.atomic("pg"):
            with lock("a"):
                if end == "close in the block":
                    connections["pg"].close()
            if end == "close after the block":
                connections["pg"].close()
            transaction.set_rollback(True, "pg")
        assert releasing == [threading.current_thread()]
        assert is_free("a")


class TestAtLeast:
    """Inside a transaction it limits the rate as outside."""

    @pytest.mark.parametrize("limiter", [lock("a", at_least=30, timeout=0), Semaphore("a", 3, at_least=30, timeout=0)])
    def test_as_many_starts_as_without_a_transaction(self, limiter: Lock) -> None:
        with transaction.atomic():
            for _ in range(getattr(limiter, "permits", 1)):
                with limiter:
                    pass
            with pytest.raises(LockTimeout), limiter:
                pytest.fail("one more")

    def test_who_waits_for_ever_goes_on_when_it_is_over(self, clock: SharedClock) -> None:
        pool = Semaphore("a", 2, at_least=0.25, timeout=None)
        permits, starts = set(), []
        with transaction.atomic():
            for number in range(6):
                if number in (2, 4):
                    threading.Timer(0.05, clock.advance, [0.25]).start()
                with pool as held:
                    permits.add(held.lease)
                    starts.append(clock.monotonic())
            assert starts == [0, 0, 0.25, 0.25, 0.5, 0.5]
            assert len(permits) == 2
        clock.advance(0.25)
        wait_until(lambda: not list(locks(kind="semaphore")), "the permits to be free", PATIENCE)

    def test_one_name_among_several(self) -> None:
        with transaction.atomic():
            with lock("a", at_least=0.1):
                pass
            with lock("a", "b", timeout=None):
                pass
            with lock("a", "b", timeout=0, at_least=30):
                pass
            with pytest.raises(LockTimeout, match="that transaction"), lock("b", timeout=0):
                pytest.fail("too early")
        with pytest.raises(LockTimeout, match="at_least"):
            lock("b", timeout=0).acquire()


class TestHooks:
    def test_commit_hook_may_take_the_same_lock(self) -> None:
        ran: list[int] = []

        def hook() -> None:
            with lock("a", timeout=0):
                ran.append(1)

        with transaction.atomic(), lock("a"):
            transaction.on_commit(hook)
        assert ran == [1]
        assert is_free("a")

    def test_commit_hook_that_raises_keeps_nothing_locked(self) -> None:
        def hook() -> None:
            raise ZeroDivisionError

        with pytest.raises(ZeroDivisionError) as caught, transaction.atomic():  # noqa: PT012
            transaction.on_commit(hook)
            with lock("a"):
                pass
        assert caught.tb is not None  # it holds what was left of the hooks
        assert is_free("a")


def test_testcases_own_transaction_does_not_count(kind: str) -> None:
    seen: list[bool] = []

    class Case(TestCase):
        def test(self) -> None:
            assert connection.in_atomic_block
            with lock("a"):
                pass
            seen.append(is_free("a"))

    result = unittest.TestResult()
    unittest.TestSuite([Case("test")]).run(result)
    assert not result.errors
    assert seen == [True]


def test_lock_does_not_bring_back_a_connection_that_was_deleted(in_thread):
    """Tenant packages delete a connection, and then change its settings."""

    def switch_tenant():
        connections.all()
        for _ in range(2):
            with lock("a"):
                pass
        del connections["pg"]
        with lock("a"):
            pass
        return [each.alias for each in connections.all(initialized_only=True)]

    assert "pg" not in in_thread(switch_tenant).result(PATIENCE)

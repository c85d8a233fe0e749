"""Locks around functions: names, skipping, coroutine functions, and what cannot be guarded."""

import asyncio
import functools
import inspect
import logging
import os
import socket
from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from dref_django import InvalidName, Lock, LockTimeout, lock, once
from tests.locks.conftest import InThread
from tests.locks.observing import is_free, until_awaited
from tests.support.patience import PATIENCE

pytestmark = pytest.mark.usefixtures("backend")


@lock
def bare() -> bool:
    """Says whether its lock is held."""
    return not is_free(f"{__name__}.bare")


@lock(timeout=0)
def with_options() -> bool:
    return not is_free(f"{__name__}.with_options")


class Reports:
    @lock("reports", timeout=0, otherwise="skip")
    def nightly(self, day: int, *, dry: bool = False) -> tuple[Reports, int, bool]:
        return self, day, dry

    @classmethod
    @lock("reports")
    def of_class(cls) -> type[Reports]:
        return cls


class TestNames:
    def test_bare_decorator_takes_the_functions_own_name(self) -> None:
        assert bare()
        assert is_free(f"{__name__}.bare")

    def test_options_without_a_name_do_so_too(self) -> None:
        assert with_options()
        with lock(f"{__name__}.with_options"), pytest.raises(LockTimeout):
            with_options()

    def test_one_nameless_lock_may_guard_several_functions(self) -> None:
        guard = lock(timeout=0)

        @guard
        def first() -> int:
            return second()

        @guard
        def second() -> int:
            return 2

        assert first() == 2

    def test_function_stays_what_it_was(self) -> None:
        assert bare.__name__ == "bare"
        assert bare.__doc__ == "Says whether its lock is held."
        assert inspect.iscoroutinefunction(lock("a")(asyncio.sleep))
        assert not inspect.iscoroutinefunction(bare)

    def test_methods_get_self_and_arguments(self) -> None:
        reports = Reports()
        assert reports.nightly(3, dry=True) == (reports, 3, True)
        assert Reports.of_class() is Reports

    def test_name_that_is_too_long_says_so(self) -> None:
        def function() -> None: ...

        function.__qualname__ = "f" * 300
        with pytest.raises(InvalidName):
            lock(function)


class TestWhenNotFree:
    def test_raise_is_the_default(self) -> None:
        with lock("a"), pytest.raises(LockTimeout):
            lock("a", timeout=0)(bare)()

    def test_skip_returns_none_and_runs_nothing(self) -> None:
        ran: list[int] = []
        guarded = lock("a", timeout=0, otherwise="skip")(ran.append)
        with lock("a"):
            assert guarded(1) is None
        guarded(2)
        assert ran == [2]

    def test_skipped_call_is_logged(self, caplog):
        guard = lock("refresh:{account}", timeout=0, otherwise="skip")

        @guard
        def refresh(account): ...

        @guard
        async def arefresh(account): ...

        with lock("refresh:7"), caplog.at_level(logging.INFO, "dref_django"):
            for account in (7, 8):
                refresh(account)
                asyncio.run(arefresh(account))
        assert [line.partition("<locals>.")[2] for line in caplog.messages if "skipped" in line] == [
            "refresh was skipped: lock 'refresh:7' was not free within 0 s.",
            "arefresh was skipped: lock 'refresh:7' was not free within 0 s.",
        ]

    def test_job_that_has_already_run_is_logged(self, caplog):
        with caplog.at_level(logging.DEBUG, "dref_django"):
            for _ in range(2):
                once("import").run(list)
        assert caplog.text.count("once 'import' was skipped: it has already run") == 1

    def test_skip_passes_on_a_timeout_of_the_body(self) -> None:
        @lock("a", timeout=0, otherwise="skip")
        def body() -> None:
            raise LockTimeout("of the body")

        with pytest.raises(LockTimeout, match="of the body"):
            body()
        assert is_free("a")

    async def test_skip_and_raise_of_coroutine_functions(self) -> None:
        async def body(number: int) -> int:
            await asyncio.sleep(0)
            return number

        skipping = lock("a", timeout=0, otherwise="skip")(body)
        raising = lock("a", timeout=0)(body)
        async with lock("a"):
            assert await skipping(1) is None
            with pytest.raises(LockTimeout):
                await raising(1)
        assert await skipping(2) == 2
        assert await raising(3) == 3


class TestCalls:
    def test_calls_of_one_function_do_not_overlap(self) -> None:
        inside = [0]

        @lock("a")
        async def body() -> None:
            inside[0] += 1
            await asyncio.sleep(0)
            assert inside[0] == 1
            inside[0] -= 1

        async def several() -> None:
            await asyncio.gather(*(body() for _ in range(10)))

        asyncio.run(several())

    async def test_body_runs_in_the_callers_task(self) -> None:
        @lock("a")
        async def body() -> asyncio.Task[None] | None:
            return asyncio.current_task()

        assert await body() is asyncio.current_task()

    def test_reentrant_function_may_call_itself(self) -> None:
        @lock("a", reentrant=True, timeout=0)
        def factorial(number: int) -> int:
            return number * factorial(number - 1) if number else 1

        assert factorial(5) == 120
        assert is_free("a")

    @pytest.mark.usefixtures("clock")
    async def test_cancelled_body_frees_the_lock(self) -> None:
        @lock("a")
        async def body() -> None:
            await asyncio.Event().wait()

        running = asyncio.create_task(body())
        while not await asyncio.to_thread(lambda: not is_free("a")):
            pass
        running.cancel()
        with pytest.raises(asyncio.CancelledError):
            await running
        await lock("a", timeout=PATIENCE).aacquire()

    @pytest.mark.usefixtures("only_wake_ups")
    async def test_waiting_call_can_be_cancelled(self) -> None:
        @lock("a")
        async def body() -> None: ...

        async with lock("a"):
            waiting = asyncio.create_task(body())
            await asyncio.to_thread(until_awaited, "a")
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
        await lock("a", timeout=PATIENCE).aacquire()


class TestRefused:
    def test_generators(self) -> None:
        def rows() -> Iterator[int]:
            yield 1

        async def arows() -> AsyncIterator[int]:
            yield 1

        for function in (rows, arows):
            with pytest.raises(TypeError, match="generator"):
                lock("a")(function)
            with pytest.raises(TypeError, match="generator"):
                lock(function)

    def test_classes_and_nameless_callables(self) -> None:
        for thing in (Reports, functools.partial(bare)):
            with pytest.raises(TypeError, match="function"):
                lock(thing)

    def test_class_methods_say_what_to_do(self) -> None:
        kinds: list[Any] = [classmethod, staticmethod]
        for kind in kinds:
            with pytest.raises(TypeError, match=f"put @{kind.__name__} above @lock"):
                lock("a")(kind(bare))

    def test_tasks_say_what_to_do(self) -> None:
        class Task:
            """As `@shared_task` makes one."""

            __name__ = __qualname__ = "send"

            def __call__(self) -> None: ...

            def delay(self) -> None: ...

        def job() -> None:
            """As RQ's `@job` makes one."""

        job.delay = job  # type: ignore[attr-defined]
        for task in (Task(), job):
            with pytest.raises(TypeError, match="put @lock below the task decorator"):
                lock("a")(task)


class Order:
    pk = 7


class TestNamesFromArguments:
    def test_template_names_one_lock_for_each_value(self) -> None:
        @lock("order:{order_id}", timeout=0)
        def free(order_id: int, *others: int, dry: bool = False) -> list[bool]:
            return [is_free(f"order:{number}") for number in (order_id, *others)]

        assert free(1, 2) == [False, True]
        assert free(order_id=3, dry=True) == [False]
        assert is_free("order:1")

    def test_template_takes_defaults_and_attributes(self) -> None:
        @lock("{kind}:{order.pk}")
        def taken(order: Order, kind: str = "order") -> bool:
            return not is_free("order:7")

        assert taken(Order())

    def test_function_gets_those_arguments_that_it_names(self) -> None:
        @Lock(lambda order_id: f"order:{order_id}", timeout=0)
        def taken(amount: int, order_id: int) -> bool:
            return not is_free("order:5")

        assert taken(1, 5)
        assert not taken(1, order_id=6)

    def test_bare_lambda_is_a_name_too(self) -> None:
        def taken(order_id: int) -> bool:
            return not is_free("order:5")

        name: Any = lambda order_id: f"order:{order_id}"  # noqa: E731
        assert lock(name)(taken)(5)

    async def test_coroutine_functions(self) -> None:
        @lock("order:{order_id}", timeout=0, otherwise="skip")
        async def nested(order_id: int, inner: int) -> object:
            return await nested(inner, inner) if order_id != inner else order_id

        assert await nested(1, 2) == 2

    def test_argument_that_the_function_does_not_take(self) -> None:
        with pytest.raises(TypeError, match="depends on number: not an argument of"):
            Lock(lambda number: f"order:{number}")(bare)
        with pytest.raises(TypeError, match="match no argument"):
            Lock("order:{number}")(bare)

    def test_doubled_braces_are_braces(self) -> None:
        assert lock("a:{{b}}")(lambda: not is_free("a:{b}"))()

    def test_reentrant_with_a_name_from_arguments(self) -> None:
        @lock("order:{order_id}", reentrant=True, timeout=0)
        def ship(order_id: int, *others: int) -> list[bool]:
            return ship(*others) if others else [is_free(f"order:{number}") for number in (1, 2, 3)]

        assert ship(1, 2, 1) == [False, False, True]
        assert is_free("order:1")


class TestTimeoutNamesTheHolder:
    def test_this_thread_itself(self) -> None:
        with lock("a"), pytest.raises(LockTimeout, match=r"This thread holds it itself, since .* reentrant=True"):
            lock("a", timeout=0).acquire()

    def test_another_thread(self, in_thread: InThread) -> None:
        held = in_thread(lock("a").acquire).result(PATIENCE)
        holder = rf"held by host {socket.gethostname()}, pid {os.getpid()}, thread ThreadPoolExecutor\S+, since 20"
        with pytest.raises(LockTimeout, match=holder):
            lock("a", timeout=0.01).acquire()
        lock("a").release(held)

    def test_kept_by_at_least(self) -> None:
        with lock("a", at_least=60):
            pass
        with pytest.raises(LockTimeout, match="at_least period is not over"):
            lock("a", timeout=0).acquire()

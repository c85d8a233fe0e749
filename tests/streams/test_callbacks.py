"""`on_change`: callbacks on a thread of their own, which may do anything, and whose failures stay their own."""

import asyncio
import importlib.util
import logging
import queue
import sys
import threading
import time
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest
from django.apps import apps
from django.core.signals import request_started

from dref_django import Change, Counter, DRef, start
from dref_django.backends.base import Params
from dref_django.backends.memory import MemoryBackend
from dref_django.core.commands import Write
from dref_django.streams import callbacks
from dref_django.streams.callbacks import Subscription
from tests.faults.time_limits import time_limit
from tests.streams.draining import drained
from tests.support.kinds import installed
from tests.support.patience import FOR_EVER
from tests.support.processes import wait_until
from tests.support.scripted import PATIENCE, ScriptedBackend, settle


class Heard:
    """A callback that remembers, and lets a test wait for what it heard."""

    def __init__(self) -> None:
        self.changes: queue.Queue[Change[Any]] = queue.Queue()
        self.threads: set[str] = set()

    def __call__(self, change: Change[Any]) -> None:
        self.threads.add(threading.current_thread().name)
        self.changes.put(change)

    def next(self) -> Change[Any]:
        return self.changes.get(timeout=PATIENCE)

    def until(self, value: Any) -> list[Any]:
        found: list[Any] = []
        while not found or found[-1] != value:
            found.append(self.next().value)
        return found


@pytest.fixture
def heard() -> Heard:
    return Heard()


def occupied() -> threading.Event:
    """The callback thread does nothing else until the event is set."""
    busy, idle = threading.Event(), threading.Event()

    def wait() -> None:
        busy.set()
        idle.wait(PATIENCE)

    callbacks.call_back(wait)
    assert busy.wait(PATIENCE)
    return idle


@pytest.fixture
def at_import(tmp_path, monkeypatch):
    """Registers a callback as the body of a module does, in a process that has not used a ref."""
    path = tmp_path / "declaring.py"
    path.write_text("subscription = ref.on_change(callback)")

    def register(ref, callback):
        monkeypatch.setattr(callbacks, "_active", False)
        spec = importlib.util.spec_from_file_location("declaring", path)
        module = importlib.util.module_from_spec(spec)
        module.ref, module.callback = ref, callback
        spec.loader.exec_module(module)
        return module.subscription

    return register


@pytest.mark.usefixtures("any_backend")
class TestEveryBackend:
    def test_callback_hears_of_changes_by_any_process(self, heard: Heard, peer: str) -> None:
        here, there = Counter("n"), Counter("n", using=peer)
        with here.on_change(heard):
            there.set(5)
            change = heard.next()
            assert (change.name, change.value, change.deleted, change.gap) == ("n", 5, False, False)
            there.delete()
            assert heard.next().deleted
            here.increment()
            assert heard.next().value == 1
        assert heard.threads == {"dref-callbacks"}

    def test_every_change_is_told_when_asked_for(self, heard: Heard, peer: str) -> None:
        with Counter("n").on_change(heard, every=True):
            for _ in range(50):
                Counter("n", using=peer).increment()
            assert heard.until(50) == list(range(1, 51))

    def test_callback_needs_no_other_use_of_a_ref(self, heard: Heard, any_backend, monkeypatch) -> None:
        monkeypatch.setattr(callbacks, "_active", False)
        with Counter("n").on_change(heard):
            any_backend.execute([Write("n", 5)])  # as another process does
            assert heard.next().value == 5

    def test_async_code_hears_the_change_on_its_next_line(self, heard: Heard) -> None:
        async def register_and_set(counter):
            with counter.on_change(heard):
                await counter.aset(5)
                return await asyncio.to_thread(heard.next)

        for number in range(20):
            assert asyncio.run(register_and_set(Counter(f"n{number}"))).value == 5

    def test_change_between_the_import_and_the_start_is_told(self, at_import, heard: Heard, any_backend) -> None:
        with at_import(Counter("n"), heard), at_import(Counter("never set"), heard):
            any_backend.execute([Write("n", 5)])
            start()
            change = heard.next()
            assert (change.name, change.value, change.gap) == ("n", 5, True)
            drained()
            assert heard.changes.empty()

    def test_callback_may_use_refs(self, heard: Heard) -> None:
        source, total = Counter("source"), Counter("total")

        def add(change: Change[int]) -> None:
            total.update(lambda value: value + change.value)
            heard(change)

        with source.on_change(add, every=True):
            for number in (1, 2, 3):
                source.set(number)
            heard.until(3)
        assert total.get() == 6


@pytest.mark.usefixtures("line")
class TestRules:
    def test_buffer_without_room_is_refused_at_the_call(self, heard: Heard) -> None:
        with pytest.raises(ValueError, match="buffer must be 1 or more"):
            Counter("n").on_change(heard, every=True, buffer=0)

    def test_value_of_the_start_is_no_change(self, heard: Heard) -> None:
        counter = Counter("n")
        counter.set(5)
        with counter.on_change(heard):
            drained()
            assert heard.changes.empty()

    def test_value_from_before_the_import_is_no_change(self, line: ScriptedBackend, at_import, heard: Heard) -> None:
        line.send([Write("n", 5)], time.time_ns() // 1000 - int(FOR_EVER * 1e6), PATIENCE)
        with at_import(Counter("n"), heard):
            start()
            drained()
            assert heard.changes.empty()

    def test_change_is_told_though_the_snapshot_came_late(self, line: ScriptedBackend, heard: Heard) -> None:
        line.confirming.shut()
        with time_limit(0.05):
            subscription = Counter("n").on_change(heard)
        with subscription:
            Counter("n").set(5)
            line.confirming.open()
            assert heard.next().value == 5

    def test_callback_from_an_outage_gets_the_value_when_the_server_is_back(self, line, heard: Heard) -> None:
        line.send([Write("n", 7)], time.time_ns() // 1000 - int(FOR_EVER * 1e6), PATIENCE)
        Counter("other").peek()
        line.cut()
        settle()
        with Counter("never set").on_change(heard), Counter("n").on_change(heard):
            line.restore()
            change = heard.next()
            drained()
        assert (change.value, change.gap) == (7, True)
        with Counter("n").on_change(heard):
            drained()
            assert heard.changes.empty()

    def test_callback_learns_of_a_gap_and_stops_listening_when_it_is_closed(self, line, heard):
        with Counter("n").on_change(heard):
            settle()
            line.write_silently("n", 5)
            Counter("n").increment()
            change = heard.next()
        assert (change.value, change.gap) == (6, True)
        wait_until(lambda: not line.subscribed, "the subscription to end", PATIENCE)

    def test_callback_goes_on_when_another_back_end_is_discarded(self, line, heard):
        with Counter("n").on_change(heard):
            with installed(ScriptedBackend(), "other"):
                pass
            line.execute([Write("n", 5)])
            assert heard.next().value == 5

    def test_event_loop_does_not_wait_for_the_snapshot(self, heard):
        async def register():
            with Counter("n").on_change(heard) as subscription:
                return subscription.started.done()

        with installed(ScriptedBackend(timeout=FOR_EVER)) as line:
            line.answering.shut()
            assert not asyncio.run(register())

    def test_change_right_after_the_start_is_not_taken_for_the_start(self, line: ScriptedBackend, heard: Heard) -> None:
        """The callback's thread is busy while snapshot and change arrive: they conflate, and it is a change."""
        counter = Counter("n")
        idle = occupied()
        with counter.on_change(heard):
            settle()
            counter.set(1)
            settle()
            idle.set()
            assert heard.next().value == 1

    def test_callback_that_raises_is_logged_and_called_again(
        self, heard: Heard, caplog: pytest.LogCaptureFixture
    ) -> None:
        counter = Counter("n")

        def fail(change: Change[int]) -> None:
            heard(change)
            raise SystemExit if change.value == 1 else ZeroDivisionError

        with counter.on_change(fail, every=True):
            for number in (1, 2, 3):
                counter.set(number)
            assert heard.until(3) == [1, 2, 3]
            drained()
        assert [record.levelno for record in caplog.records] == [logging.ERROR] * 3
        assert "a callback on changes of 'n' raised" in caplog.text

    def test_closed_subscription_hears_nothing(self, heard: Heard) -> None:
        counter = Counter("n")
        subscription = counter.on_change(heard)
        subscription.close()
        subscription.close()
        counter.set(1)
        drained()
        assert heard.changes.empty()

    def test_callback_may_close_its_own_subscription(self, heard: Heard) -> None:
        counter = Counter("n")

        def once(change: Change[int]) -> None:
            heard(change)
            subscription.close()

        subscription = counter.on_change(once, every=True)
        for number in (1, 2, 3):
            counter.set(number)
        assert heard.next().value == 1
        drained()
        assert heard.changes.empty()

    def test_callback_may_subscribe_and_write(self, heard: Heard) -> None:
        first, second = Counter("first"), Counter("second")
        made: list[Subscription[Any]] = []

        def follow(_: Change[int]) -> None:
            if not made:
                made.append(second.on_change(heard, every=True))
                second.set(7)

        with first.on_change(follow):
            first.set(1)
            assert heard.next().value == 7
        made[0].close()

    def test_decorator_leaves_the_function_callable(self, heard: Heard) -> None:
        counter = Counter("n")

        @counter.on_change
        def report(change: Change[int]) -> None:
            heard(change)

        counter.set(1)
        change = heard.next()
        report(change)
        assert heard.next() is change
        report.close()

    def test_what_is_no_function_is_refused(self) -> None:
        with pytest.raises(TypeError, match="on_change takes a callable"):
            Counter("n").on_change(5)  # type: ignore[arg-type]

    def test_busy_callback_does_not_starve_the_others(self, heard: Heard) -> None:
        busy, other = Counter("busy"), Counter("other")
        stop = threading.Event()

        def feed_itself(_: Change[int]) -> None:
            if not stop.is_set():
                busy.increment()
                settle()

        with busy.on_change(feed_itself, every=True), other.on_change(heard):
            busy.increment()
            other.set(1)
            assert heard.next().value == 1
            stop.set()

    def test_value_that_cannot_be_decoded_fails_in_the_callback_alone(
        self, heard: Heard, caplog: pytest.LogCaptureFixture
    ) -> None:
        counter = Counter("n")
        values: list[int] = []

        def read(change: Change[int]) -> None:
            heard(change)
            values.append(change.value)

        with counter.on_change(read, every=True):
            DRef[Any]("n").set("no number")
            counter.set(2)
            heard.next(), heard.next()
            drained()
        assert values == [2]
        assert "raised" in caplog.text


class TestRegistering:
    def test_registering_touches_no_back_end(self, at_import, heard: Heard) -> None:
        with installed(ScriptedBackend()) as backend:
            assert isinstance(backend, ScriptedBackend)
            subscription = at_import(Counter("n"), heard)
            assert not backend.feeds
            start()
            settle()
            assert backend.subscribed == ["n"]
            subscription.close()

    def test_function_that_an_import_or_an_app_calls_touches_no_back_end(self, line, at_import, heard, monkeypatch):
        def register(callback):
            return Counter("n").on_change(callback)

        with at_import(SimpleNamespace(on_change=register), heard), monkeypatch.context() as loading:
            loading.setattr(apps, "ready", False)
            with register(heard):
                settle()
                assert not line.feeds

    def test_first_operation_on_any_ref_starts_what_is_registered(self, at_import, heard: Heard) -> None:
        with installed(ScriptedBackend()) as backend:
            assert isinstance(backend, ScriptedBackend)
            with at_import(Counter("n"), heard):
                assert not backend.feeds
                Counter("another").get()
                settle()
                assert backend.subscribed == ["n"]

    @pytest.mark.django_db  # Django itself looks after its connections when a request starts
    def test_first_request_starts_what_is_registered(self, at_import, heard: Heard) -> None:
        with installed(ScriptedBackend()) as backend:
            assert isinstance(backend, ScriptedBackend)
            with at_import(Counter("n"), heard):
                mine = [
                    receiver()
                    for _, receiver, *_ in request_started.receivers
                    if receiver().__module__.startswith("dref_django")
                ]
                for receive in mine:
                    receive(sender=object)
                settle()
                assert backend.subscribed == ["n"]

    @pytest.mark.django_db
    def test_request_works_in_a_process_that_has_not_loaded_the_callbacks(self, monkeypatch, caplog):
        monkeypatch.delitem(sys.modules, callbacks.__name__)
        request_started.send(sender=object, environ={})
        assert not caplog.records

    @pytest.mark.django_db
    def test_request_works_while_another_thread_imports_the_callbacks(self, monkeypatch, caplog):
        monkeypatch.setitem(sys.modules, callbacks.__name__, ModuleType(callbacks.__name__))
        request_started.send(sender=object, environ={})
        assert not caplog.records

    def test_first_celery_task_starts_what_is_registered(self, at_import, heard: Heard) -> None:
        from celery import Celery, signals  # noqa: F401 -- a worker has imported them

        with installed(ScriptedBackend()) as backend, at_import(Counter("n"), heard):
            Celery(set_as_current=False).task(settle).apply()
            assert backend.subscribed == ["n"]

    def test_failure_to_start_does_not_fail_the_request(
        self, at_import, heard: Heard, caplog: pytest.LogCaptureFixture
    ) -> None:
        with at_import(Counter("n", using="no such alias"), heard):
            callbacks.start_registered()
        assert "registered callbacks cannot be started" in caplog.text
        assert "no such alias" in caplog.text

    def test_callbacks_follow_to_another_back_end_and_hear_nothing_of_the_old_one(self, heard: Heard) -> None:
        counter = Counter("n")
        first, second = MemoryBackend(Params()), MemoryBackend(Params())
        with installed(first):
            subscription = counter.on_change(heard)
            counter.set(1)
            assert heard.next().value == 1
            with installed(second):
                counter.get()
                counter.set(2)
                assert heard.next().value == 2
            subscription.close()

    def test_change_that_waits_is_dropped_with_its_back_end(self, heard: Heard) -> None:
        counter = Counter("n")
        with installed(MemoryBackend(Params())):
            subscription = counter.on_change(heard)
            idle = occupied()
            counter.set(1)
            settle()
        idle.set()
        drained()
        assert heard.changes.empty()
        subscription.close()

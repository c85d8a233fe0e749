"""A guard above a decorator that registers the function raises. tests/ecosystem/test_ninja.py tries routes."""

from types import ModuleType
from unittest import mock

import dramatiq
import pytest
from celery import Celery
from django.dispatch import Signal, receiver
from django.views.decorators.cache import never_cache
from dramatiq.brokers.stub import StubBroker
from huey import MemoryHuey

from dref_django import Counter, Log, Semaphore, flag_required, limit, lock, once, schedule, transaction
from dref_django.core.introspection.decorator_order import refuse_if_registered
from dref_django.signals import dref_changed
from tests.limits.conftest import own_limits  # noqa: F401
from tests.support.decorating import async_job, define
from tests.support.own_logs import empty_store, own_logs  # noqa: F401

pytestmark = pytest.mark.usefixtures("empty_store", "own_schedules")

GUARDS = {
    "lock": lambda: lock("report"),
    "semaphore": lambda: Semaphore("reports", 2),
    "once": lambda: once("report"),
    "transaction": transaction,
}
TASKS = ("task", "bound task", "dramatiq", "huey")
PAIRS = [
    *((guard, registrar) for guard in GUARDS for registrar in ("schedule", "consumer", "receiver", "django")),
    # A lock raises above these, because they return no function.
    *((guard, registrar) for guard in ("once", "transaction") for registrar in ("on_change", *TASKS)),
]


def job(first=None, **kwargs):
    return "done"


@pytest.fixture
def registrars(request):
    """The decorators that register a function, by name."""
    visits = Counter("decorated.visits")

    def on_change(function):
        subscription = visits.on_change(function)
        request.addfinalizer(subscription.close)
        return subscription

    def our_receiver(function):
        dref_changed.connect(function, sender=visits)
        request.addfinalizer(lambda: dref_changed.disconnect(function, sender=visits))
        return function

    with Celery(set_as_current=False, broker="memory://", fixups=[]) as app:
        yield {
            "schedule": schedule(every=60),
            "consumer": Log("orders").consumer("billing"),
            "on_change": on_change,
            "receiver": our_receiver,
            "django": receiver(Signal()),
            "task": app.task(shared=False),
            "bound task": app.task(shared=False, bind=True),
            "dramatiq": dramatiq.actor(broker=StubBroker(middleware=[])),
            "huey": MemoryHuey().task(),
        }


@pytest.mark.parametrize(("guard", "registrar"), PAIRS)
def test_guard_above_raises(guard, registrar, registrars):
    with pytest.raises(TypeError, match=r"does not guard shop\.job"):
        define(GUARDS[guard](), registrars[registrar], like=job)


@pytest.mark.parametrize(("guard", "registrar"), PAIRS)
def test_guard_below_is_correct(guard, registrar, registrars):
    define(registrars[registrar], GUARDS[guard](), like=job)


@pytest.mark.parametrize(("guard", "registrar"), PAIRS)
def test_guard_of_a_later_call_is_deliberate(guard, registrar, registrars):
    GUARDS[guard]()(define(registrars[registrar], like=job))


@pytest.mark.parametrize("is_in_module", [False, True], ids=["changed", "signals.changed"])
def test_guard_above_a_receiver_that_is_not_weak_raises(is_in_module):
    signals = ModuleType("signals")
    signals.changed = Signal()

    def connect(function):
        function.__globals__["imported"] = signals if is_in_module else signals.changed
        return receiver(signals.changed, weak=False)(function)

    with pytest.raises(TypeError, match=r"does not guard shop\.job"):
        define(lock("report"), connect, like=job)
    lock("report")(define(connect, like=job))


def test_decorator_in_between_does_not_hide_the_mistake(registrars):
    with pytest.raises(TypeError, match="does not guard"):
        define(lock("report"), never_cache, registrars["consumer"], like=async_job)


def test_schedule_may_also_be_a_guarded_view():
    define(limit("5/m"), flag_required("beta"), schedule(every=60), like=job)


def test_mock_is_not_a_task():
    once("report")(mock.Mock())


def test_function_that_wraps_itself_raises_nothing():
    function = define()
    function.__wrapped__ = function
    refuse_if_registered("@once", function)

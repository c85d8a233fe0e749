"""A project's annotations may name classes that only type checkers know."""

import re
from functools import partial, wraps
from pathlib import Path
lazy from decimal import Decimal

import pytest

import dref_django
from dref_django import Log, lock, once, schedule
from dref_django.backends import get_backend
from dref_django.core.commands import ScanLeases
from dref_django.logs.consumers import declared
from dref_django.logs.consumers.checks import check_consumers
from dref_django.schedules.checks import check_schedules
from dref_django.testing import isolate, pytest_plugin


def held_locks():
    return [each.name for each in get_backend().execute([ScanLeases("lock:")])[0].page]


def test_only_one_module_calls_inspect_signature():
    """Ruff's ban does not reach the files that may read the call stack."""
    call = re.compile(r"inspect\.signature\(|from inspect import .*\bsignature\b")
    sources = Path(dref_django.__file__).parent.rglob("*.py")
    assert [path.name for path in sources if call.search(path.read_text())] == ["signatures.py"]


class TestUnknownClass:
    @pytest.fixture(autouse=True)
    def _isolated(self):
        with isolate():
            yield

    def test_lock_with_a_placeholder_on_a_method_that_returns_its_own_class(self):
        class Order:
            @lock("order:{number}")
            def pay(self, number: int) -> Order:
                assert held_locks() == ["lock:order:7"]
                return self

        assert isinstance(Order().pay(7), Order)

    def test_lock_that_a_lambda_names(self):
        @lock(lambda amount: f"amount:{amount}")
        def pay(amount: Decimal):
            return held_locks()

        assert pay(7) == ["lock:amount:7"]

    @pytest.mark.usefixtures("own_schedules")
    def test_nothing_is_evaluated(self):
        evaluated = []

        class Till:
            def pay(self, amount: evaluated.append("amount") = 7, *, tip=1):
                return held_locks()

        method = Till().pay
        wrapper = wraps(method)(lambda: method(7))
        for function in (method, wrapper):
            assert lock("{amount}:{tip}")(function)() == ["lock:7:1"]
        schedule(every=5, name="fits")(partial(method, 8))
        assert check_schedules() == []
        assert evaluated == []

    def test_once(self):
        paid = []

        @once("pay:{amount}")
        def pay(amount: Decimal):
            paid.append(amount)

        for amount in (7, 7, 8):
            pay(amount)
        assert paid == [7, 8]

    @pytest.mark.usefixtures("own_schedules")
    def test_schedule_is_checked(self):
        @schedule(every=5, name="pay")
        def pay(amount: Decimal): ...

        assert [message.id for message in check_schedules()] == ["dref.E094"]

    def test_consumer_is_checked(self, monkeypatch):
        monkeypatch.setattr(declared, "DECLARED", [])

        @Log("orders", keep=100).consumer("billing")
        def pay(event, amount: Decimal): ...

        assert [message.id for message in check_consumers()] == ["dref.E151"]

    def test_pytest_plugin_looks_at_a_database_fixture(self, request, monkeypatch):
        @pytest.fixture
        def django_db_setup(django_db_blocker: Decimal): ...

        monkeypatch.setattr(request.module, "django_db_setup", django_db_setup, raising=False)
        assert not pytest_plugin._has_usual_setup(request.session)

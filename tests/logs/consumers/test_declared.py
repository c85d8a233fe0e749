"""Declaring consumers, their system checks, running them in a project's tests, and the page in docs/."""

import asyncio
import functools
import sys

import pytest
from django.apps import apps
from django.contrib.auth.models import Group
from django.core import checks
from django.test import TestCase

from dref_django import InvalidName, Log
from dref_django.backends import settings as conf
from dref_django.logs.consumers.checks import check_consumers
from dref_django.logs.consumers.declared import consumers
from dref_django.logs.consumers.testing import aconsume, consume
from dref_django.testing import isolate
from tests.logs.conftest import filled
from tests.logs.consumers.conftest import billing, deploy, state
from tests.management.conftest import dref
from tests.support.examples import run_examples
from tests.support.kinds import installed, make

pytestmark = pytest.mark.usefixtures("dref_isolated")


def ids():
    return [message.id for message in check_consumers()]


@pytest.mark.parametrize(
    "options", [{"start": "latest"}, {"tries": 0}, {"backoff": 0}, {"time_limit": "soon"}, {"grace": -1}], ids=str
)
def test_wrong_options_are_refused(orders, options):
    with pytest.raises(ValueError, match=next(iter(options))):
        orders.consumer("billing", **options)


@pytest.mark.parametrize("name", ["", "a:b", "--drain", "x" * 61, print])
def test_wrong_names_are_refused(orders, name):
    with pytest.raises(InvalidName, match=r'@orders\.consumer\("billing"\)'):
        orders.consumer(name)


def test_handlers_whose_body_would_not_run_are_refused(orders):
    def generator(event):
        yield

    async def bill(event): ...

    with pytest.raises(TypeError, match="generator"):
        orders.consumer("billing")(generator)
    with pytest.raises(TypeError, match="no async transactions"):
        orders.consumer("billing", atomic=True)(bill)


def test_the_logs_module_of_an_app_is_imported(tmp_path, monkeypatch, settings):
    (tmp_path / "till").mkdir()
    (tmp_path / "till" / "__init__.py").touch()
    (tmp_path / "till" / "logs.py").write_text("from dref_django import Log\nLog('sales').consumer('receipts')(print)")
    monkeypatch.syspath_prepend(tmp_path)
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "till"]
    assert apps.is_installed("till")
    assert [each.label for each in consumers()] == ["sales:receipts"]
    del sys.modules["till"], sys.modules["till.logs"]


class TestChecks:
    def test_two_of_one_name(self, orders):
        billing(orders)
        billing(Log("refunds", keep=100))
        assert ids() == []
        billing(orders, name="invoices", formerly="billing")
        assert "dref.E150" in [message.id for message in checks.run_checks(tags=["dref"])]

    @pytest.mark.parametrize("bound", [{"keep": 10_000}, {"max_bytes": 1000}, {"ttl": 60}], ids=str)
    def test_a_log_with_a_consumer_needs_a_bound(self, bound):
        imports, _without_a_consumer = Log("imports"), Log("chat")
        billing(imports)
        billing(imports, name="mail")
        (error,) = check_consumers()
        assert (error.id, error.level) == ("dref.E154", checks.ERROR)
        assert "Log('imports') has a consumer" in error.msg
        _declared_elsewhere = Log("imports", **bound)
        assert ids() == []

    def test_one_that_can_never_run(self, orders):
        orders.consumer("billing")(lambda: None)
        billing(Log("refunds", keep=100, using="other"))
        assert ids() == ["dref.E151", "dref.E151"]

    @pytest.mark.parametrize(
        ("setting", "in_tests", "otherwise"),
        [("postgres", [], []), ("redis", ["dref.E152"], ["dref.E152"]), ("memory", [], ["dref.W153"])],
    )
    def test_atomic_needs_postgres(self, orders, settings, monkeypatch, setting, in_tests, otherwise):
        billing(orders, atomic=True)
        settings.DREF_BACKEND = setting
        assert ids() == in_tests
        monkeypatch.setattr(conf, "is_test_run", lambda: False)
        assert ids() == otherwise
        deploy()
        billing(orders)
        assert ids() == []

    def test_the_command_refuses_atomic_elsewhere(self, orders, request):
        bill = billing(orders, atomic=True)
        with installed(make("redis", request)):
            orders.append(1)
            found = dref("consume", "--drain")
        assert (found.code, "needs the postgres backend" in found.err, bill.tried) == (2, True, [])


class TestInTests:
    def test_errors_are_raised_and_the_next_call_tries_again(self, orders):
        bill = billing(filled(orders, [1, 2]), bad=[2], start="newest")
        with pytest.raises(RuntimeError, match="cannot bill 2"):
            consume(bill)
        bill.bad.clear()
        assert (consume(bill), bill.handled) == (1, [1, 2])

    def test_a_log_with_a_ttl_has_no_gap_at_its_start(self, clock):
        log = Log("orders", ttl=10)
        bill = billing(log)
        assert (consume(bill), state(log).stopped) == (0, "")
        assert consume(filled(log, [1])) == 1

    def test_a_gap_is_raised(self, orders):
        consume(billing(filled(orders, [1])))
        orders.clear()
        with pytest.raises(AssertionError, match="gap"):
            consume(orders)

    def test_an_unknown_handler_is_an_error_and_a_decorated_one_is_found(self, orders):
        def bill(event): ...

        with pytest.raises(LookupError, match="no consumer is declared"):
            consume(bill)
        filled(orders, [1]).consumer("billing")(bill)
        assert consume(functools.wraps(bill)(lambda event: None)) == 1

    def test_each_isolated_test_begins_anew(self, orders):
        bill = billing(orders)
        for value in (1, 2):
            with isolate():
                assert consume(filled(orders, [value])) == 1
        assert bill.handled == [1, 2]

    async def test_async_handlers_run_on_the_loop_of_the_test(self, orders):
        loops = []

        @orders.consumer("billing")
        async def bill(event):
            loops.append(asyncio.get_running_loop())

        await orders.aappend(1)
        assert (await aconsume(bill), loops) == (1, [asyncio.get_running_loop()])


class InATestCase(TestCase):
    def test_an_atomic_handler_rolls_back_on_memory(self):
        orders, bad = filled(Log("orders"), ["a", "b"]), ["b"]

        @orders.consumer("billing", atomic=True)
        def bill(event):
            Group.objects.create(name=event.value)
            if event.value in bad:
                raise RuntimeError(bad.pop())

        assert (consume(bill, raise_errors=False), Group.objects.count(), state(orders).lag) == (1, 1, 1)
        assert (consume(bill), Group.objects.count()) == (1, 2)

    def test_an_async_handler_sees_the_rows_of_the_test(self):
        orders = filled(Log("orders"), ["a"])

        @orders.consumer("billing")
        async def bill(event):
            await Group.objects.filter(name=event.value).adelete()

        Group.objects.create(name="a")
        assert (consume(bill), Group.objects.count()) == (1, 0)


def test_the_examples_of_the_page_run():
    assert run_examples("docs/guide/consumers.md")

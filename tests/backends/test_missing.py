"""Without DREF_BACKEND, every read, write and lock raises an error that says which line to add."""

import asyncio

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.template import engines

from dref_django import Counter, Flag, Limit, Log, Series, backends, lock, once, watch
from dref_django.backends import settings as conf
from dref_django.locks.inspection import locks
from dref_django.monitoring import health
from tests.support.patience import PATIENCE


@pytest.fixture(params=[True, False], ids=["DEBUG on", "DEBUG off"])
def _missing(request, settings, monkeypatch):
    monkeypatch.setattr(conf, "has_runner_started", lambda: False)
    settings.DEBUG = request.param
    settings.DREF_BACKEND = None


def enter(block):
    with block:
        pass


def first_change():
    with watch("shop.*", timeout=PATIENCE) as changes:
        return next(iter(changes))


USES = {
    "get": lambda: Flag("payments", default=True).get(),
    "peek": lambda: Flag("payments", default=True).peek(),
    "apeek": lambda: asyncio.run(Counter("sold").apeek()),
    "a harmless default": lambda: Flag("banner", unavailable="default").peek(),
    "template": lambda: engines["django"].from_string("{{ sold }}").render({"sold": Counter("sold")}),
    "increment": lambda: Counter("sold").increment(),
    "buffered increment": lambda: Counter("views", flush_interval=60).increment(),
    "lock": lambda: enter(lock("billing")),
    "list of locks": lambda: list(locks()),
    "once": lambda: enter(once("bonus")),
    "limit": lambda: Limit("logins", "5/m", unavailable="allow").take("ann"),
    "log": lambda: Log("orders").read(),
    "series": lambda: Series("sales").add(1),
    "watch": first_change,
}


@pytest.mark.usefixtures("_missing")
@pytest.mark.parametrize("use", USES.values(), ids=USES)
def test_use_raises(use):
    with pytest.raises(ImproperlyConfigured, match=r'DREF_BACKEND is not set.*Add DREF_BACKEND = "postgres"'):
        use()


@pytest.mark.usefixtures("_missing")
def test_site_that_declares_a_ref_is_down():
    sold = Counter("sold")
    found = health.check()
    assert found.state is health.State.DOWN, sold
    assert "DREF_BACKEND is not set" in found.reasons[0]


@pytest.mark.usefixtures("_missing")
def test_tests_use_memory_also_if_their_runner_starts_after_the_first_use(monkeypatch):
    backends.get_backend()
    monkeypatch.setattr(conf, "has_runner_started", lambda: True)
    assert Counter("sold").increment() == Counter("sold").peek() == 1

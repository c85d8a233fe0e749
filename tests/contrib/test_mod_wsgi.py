"""mod_wsgi's sub-interpreters. `tests/ecosystem/test_apache.py` runs the real server."""

import sys
from types import SimpleNamespace
from unittest import mock

import pytest

from dref_django import Counter, Series
from dref_django.backends.retry import NotSent
from dref_django.core import neighbours
from dref_django.core.process import lifecycle
from dref_django.series.pending import PendingSeries
from tests.support.kinds import installed, make


@pytest.fixture(autouse=True)
def _own_process(monkeypatch):
    monkeypatch.setattr(lifecycle, "runs_exit_hooks", True)


@pytest.mark.parametrize(
    ("module", "warnings"),
    [
        (SimpleNamespace(process_group="shop", application_group="shop.example|"), 1),
        (SimpleNamespace(process_group="", application_group="shop.example|"), 1),
        (SimpleNamespace(process_group="shop", application_group=""), 0),
        (SimpleNamespace(), 0),
    ],
    ids=["daemon mode", "embedded mode", "main interpreter", "PyPI's package outside Apache"],
)
def test_sub_interpreter_is_logged_once(module, warnings, settings, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "mod_wsgi", module)
    settings.DREF_BACKEND = None
    settings.DREF_BACKENDS = {"default": "memory", "counts": "memory"}
    for alias in ("default", "counts", "default"):
        Counter("views", using=alias).increment()
    assert caplog.text.count("application-group=%{GLOBAL}") == warnings


@pytest.mark.usefixtures("dref_isolated")
@pytest.mark.parametrize(("group", "stored"), [("shop.example|", 1), ("", 0)])
def test_only_the_main_interpreter_buffers_increments(group, stored, monkeypatch):
    monkeypatch.setitem(sys.modules, "mod_wsgi", SimpleNamespace(application_group=group))
    neighbours.ask("prepare_exit")  # as when a backend is made from the settings
    views = Counter("views", flush_interval=3600)
    views.increment()
    assert views.get() == stored


def test_sub_interpreter_buffers_only_while_the_backend_is_down(request, monkeypatch):
    def down(*args):
        raise NotSent("down")

    monkeypatch.setitem(sys.modules, "mod_wsgi", SimpleNamespace(application_group="shop.example|"))
    neighbours.ask("prepare_exit")
    with installed(make("memory", request, timeout=0.05)) as backend:
        views = Counter("views", flush_interval=3600)
        with monkeypatch.context() as patch:
            patch.setattr(backend, "send", down)
            views.increment()
            with mock.patch.object(backend, "execute") as execute:
                views.increment()
            assert not execute.called
        views.flush()
        views.increment()
        assert views.get() == 3


@pytest.mark.usefixtures("dref_isolated")
def test_series_are_written_from_the_start_of_a_shutdown(monkeypatch):
    callbacks = []
    module = SimpleNamespace(application_group="shop.example|", subscribe_shutdown=callbacks.append)
    monkeypatch.setitem(sys.modules, "mod_wsgi", module)
    monkeypatch.setattr("dref_django.series.series.pending_series", PendingSeries())
    revenue = Series("revenue", flush_interval=3600)
    revenue.add(5)
    assert revenue.total("1h") == 0

    for callback in callbacks:
        callback("process_stopping", shutdown_reason="")
    assert revenue.total("1h") == 5
    revenue.add(2)  # a request that is still running
    assert revenue.total("1h") == 7

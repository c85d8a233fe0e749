"""Without DREF_BACKEND, every read, write and lock raises an error that says which line to add."""

import asyncio

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command
from django.template import engines
from django.urls import reverse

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


def render(text):
    return engines["django"].from_string(text).render({"payments": Flag("payments", default=True)})


def first_change():
    with watch("shop.*", timeout=PATIENCE) as changes:
        return next(iter(changes))


USES = {
    "get": lambda: Flag("payments", default=True).get(),
    "peek": lambda: Flag("payments", default=True).peek(),
    "apeek": lambda: asyncio.run(Counter("sold").apeek()),
    "a harmless default": lambda: Flag("banner", unavailable="default").peek(),
    "template": lambda: render("{{ payments }}"),
    "condition": lambda: render("{% if not payments %}closed{% endif %}"),
    "increment": lambda: Counter("sold").increment(),
    "buffered increment": lambda: Counter("views", flush_interval=60).increment(),
    "lock": lambda: enter(lock("billing")),
    "list of locks": lambda: list(locks()),
    "once": once("bonus")(lambda: None),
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
def test_no_empty_backup_is_written(tmp_path):
    with pytest.raises(CommandError, match="DREF_BACKEND is not set"):
        call_command("dref", "backup", tmp_path / "values.dref", "--allow-empty")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.django_db
@pytest.mark.usefixtures("_missing")
def test_admin_says_what_to_add(admin_client):
    assert admin_client.get(reverse("admin:index")).status_code == 200
    page = admin_client.get(reverse("admin:dref_django_ref_changelist"))
    assert page.status_code == 503
    assert "DREF_BACKEND is not set" in page.text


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

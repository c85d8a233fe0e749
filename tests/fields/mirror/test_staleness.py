"""A mirrored column that may be out of date says so, and is silent where a flusher runs."""

import asyncio
import logging

import pytest
from django.core.exceptions import FieldError
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

import dref_django
from dref_django import lock
from dref_django.backends import settings as conf
from dref_django.fields.mirror import flusher, report, staleness, standby
from dref_django.fields.mirror.flusher import Flusher, mirrored_tables
from tests.fields.shop.models import Article
from tests.fields.site import ModelSite
from tests.management.conftest import dref
from tests.support.kinds import installed, make
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.proxy import TcpProxy
from tests.support.strikes import TimeLimit, strike_next_request

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)


@pytest.fixture
def job(monkeypatch):
    """Makes this process look like a new job outside of tests."""
    monkeypatch.setattr(conf, "is_test_run", lambda: False)
    monkeypatch.setattr(standby, "_has_served", False)
    monkeypatch.setattr(flusher, "_is_left_to_project", False)
    monkeypatch.setattr(staleness, "TIMEOUT", PATIENCE)
    for field in (Article.score.field, Article.hot.field):
        monkeypatch.setattr(field.columns, "is_changed", False)
        monkeypatch.setattr(field.columns, "is_checked", False)


@pytest.fixture
def backend(request):
    kind = getattr(request, "param", "redis")
    options = {"DATABASE_ALIAS": "pg"} if kind == "postgres" else None
    with installed(make(kind, request, heartbeat=FOR_EVER, options=options)) as made:
        yield made


@pytest.fixture
def row(backend, job):
    return Article.objects.create()


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if each.levelno == logging.WARNING]


def assign(row):
    row.hot = True
    row.save()


def set_in_a_transaction(row):
    with dref_django.transaction():
        row.hot.set(True)


def set_at_the_commit(row):
    with transaction.atomic():
        row.hot.on_commit().set(True)


@pytest.mark.parametrize(
    "change",
    [
        lambda row: row.hot.set(True),
        lambda row: Article.hot.at(row.pk).toggle(),
        assign,
        set_in_a_transaction,
        set_at_the_commit,
    ],
)
def test_job_is_warned_once_when_it_queries_after_its_own_change(row, change, caplog):
    change(row)
    Article.objects.get().save()
    assert list(Article.objects.order_by("score")) == [row]
    assert warnings(caplog) == []

    for _ in range(2):
        assert not Article.objects.filter(hot=True).exists()
        change(row)
    (warning,) = warnings(caplog)
    assert "shop.Article.hot" in warning
    assert 'call_command("dref", "mirror", "--once")' in warning


def test_async_job_is_warned(row, caplog):
    async def run():
        await row.score.aincrement()
        return Article.objects.filter(score=2)

    assert not asyncio.run(run()).exists()
    assert len(warnings(caplog)) == 1


def test_the_advice_gives_the_right_rows_without_a_warning(row, caplog):
    row.hot.set(True)
    assert dref("mirror", "--once", "--database=default").code == 0
    assert list(Article.objects.filter(hot=True)) == [row]
    assert warnings(caplog) == []


def test_new_row_is_no_reason_for_a_warning(row, caplog):
    Article.objects.create(hot=True)
    assert Article.objects.filter(hot=True).count() == 1
    assert warnings(caplog) == []


@pytest.mark.parametrize("flusher_is", ["being recycled", "slow", "gone"])
def test_job_is_warned_only_if_the_flusher_is_gone(backend, row, flusher_is, monkeypatch, caplog):
    name = Flusher("default").lock_name
    report.Reporter().publish(backend, mirrored_tables("default"), name)
    monkeypatch.setattr(report, "SILENT", FOR_EVER if flusher_is == "being recycled" else 0)
    row.hot.set(True)
    with lock(name if flusher_is == "slow" else "other", ttl=FOR_EVER):
        Article.objects.filter(hot=True).count()
    assert len(warnings(caplog)) == (flusher_is == "gone")


@pytest.mark.parametrize("process", ["web", "stop_mirrors()", "tests"])
def test_other_processes_are_not_warned(row, process, monkeypatch, caplog):
    if process == "web":
        monkeypatch.setattr(standby, "make_flushers", lambda make: {})
        standby._start()
        standby._services.stop()
    elif process == "tests":
        monkeypatch.setattr(conf, "is_test_run", lambda: True)
    else:
        flusher.stop_mirrors()
    row.hot.set(True)
    Article.objects.filter(hot=True).count()
    assert warnings(caplog) == []


@pytest.mark.parametrize("backend", ["postgres"], indirect=True)
def test_no_query_is_added_even_to_a_joined_transaction(backend, job, caplog):
    rows = Article.objects.using("pg")
    row = rows.create()
    with CaptureQueriesContext(connections["pg"]) as queries:
        row.hot.set(True)
    assert len(queries) == 0
    with transaction.atomic("pg"), dref_django.join_transaction(), CaptureQueriesContext(connections["pg"]) as queries:
        rows.filter(hot=True).count()
    assert (len(queries), warnings(caplog)) == (1, [])
    rows.filter(hot=True).count()
    assert len(warnings(caplog)) == 1


def test_query_does_not_wait_for_a_backend_that_hangs(request, redis_server, job, monkeypatch, caplog):
    monkeypatch.setattr(staleness, "TIMEOUT", 0.01)
    with TcpProxy("127.0.0.1", redis_server.port) as proxy:
        options = {"URL": proxy.through(redis_server.url)}
        with installed(make("redis", request, options=options, timeout=FOR_EVER, heartbeat=FOR_EVER)):
            Article.objects.create().hot.set(True)
            proxy.blackhole()
            assert Article.objects.filter(hot=False).count() == 1
            proxy.heal()
    assert "mirrored column" not in caplog.text


@pytest.mark.parametrize(("name", "column"), [("featured", "a BooleanField"), ("views", "an IntegerField")])
def test_error_without_a_mirror_names_a_column_and_the_limits_of_a_mirror(name, column):
    with pytest.raises(FieldError, match=rf"make it {column}.* a second old.* mirror=True.* dref mirror --once"):
        Article.objects.filter(**{name: 1})


@pytest.mark.trial
def test_migrate_says_how_to_fill_a_column_that_it_adds_to_an_existing_table(tmp_path, redis_server):
    site = ModelSite(tmp_path, redis_server.url)
    model = "class Article(models.Model):\n    hot = DRefFlagField(mirror=True)\n    score = DRefCounterField({})"
    site.models(model.format(""))
    site.run('manage("makemigrations shop")\nassert "dref mirror" not in manage("migrate")')
    site.models(model.format("mirror=True"))
    site.run("""
        manage("makemigrations shop")
        (line,) = [line for line in manage("migrate").splitlines() if "dref mirror --once" in line]
        assert "shop.Article.score" in line, line
        assert "dref mirror" not in manage("migrate") + manage("migrate shop 0001")
        assert manage("migrate", verbosity=0) == ""
        assert "dref mirror" not in manage("migrate shop zero") + manage("migrate")
    """)


def test_time_limit_of_the_job_ends_the_check(row, monkeypatch):
    row.hot.set(True)
    strike_next_request(monkeypatch)
    with pytest.raises(TimeLimit):
        Article.objects.filter(hot=True)

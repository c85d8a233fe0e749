"""`manage.py dref mirror --status`: who keeps the mirrored columns up to date, and which rows are behind."""

import os
import threading
from collections.abc import Iterator
from typing import Any

import pytest
from django.db import DatabaseError, connections
from prometheus_client import CollectorRegistry

from dref_django import backends
from dref_django.backends import Backend
from dref_django.fields import DRefQuerySet
from dref_django.fields.mirror.flusher import Flusher
from dref_django.fields.mirror.writer import ColumnWriter
from dref_django.monitoring import metrics
from dref_django.testing import isolate
from tests.fields.mirror.databases import ON_SERVER
from tests.fields.mirror.status_command import of_score, status
from tests.fields.shop.models import Article
from tests.management.conftest import dref
from tests.support.patience import FOR_EVER, PATIENCE
from tests.support.processes import wait_until

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)
everywhere = pytest.mark.parametrize(
    "pair", [(ON_SERVER, "redis"), (ON_SERVER, "postgres")], indirect=True, ids="-".join
)
Articles = DRefQuerySet[Article]


@pytest.fixture
def article(articles: Articles) -> Article:
    article = articles.create(title="a", score=5)
    Flusher("default", databases=[ON_SERVER]).compare()
    return article


@pytest.fixture
def following(article: Article) -> Iterator[None]:
    """A flusher works in this process."""
    flusher = Flusher("default", lag=0.1, databases=[ON_SERVER], ttl=FOR_EVER)

    def run() -> None:
        flusher.run()
        connections.close_all()

    thread = threading.Thread(target=run)
    thread.start()
    try:
        wait_until(lambda: flusher.leads, "the flusher to lead", PATIENCE)
        yield
    finally:
        flusher.stop()
        thread.join()


@everywhere
class TestNobodyFlushes:
    def test_is_told_by_the_exit_code_and_a_word(self, article: Article) -> None:
        said = status()
        assert (said.code, "nobody" in said.out) == (1, True)
        assert of_score() == {
            "field": "shop.Article.score", "using": "default", "databases": [ON_SERVER], "holder": None, "behind": None,
            "lag": None, "waiting": None, "flushed": None, "last_flush": None, "reported": None, "trouble": "",
        }  # fmt: skip

    def test_rows_behind_are_counted_and_not_written(self, article: Article) -> None:
        article.score.increment()
        for _ in range(2):
            assert of_score("--count")["behind"] == 1
        assert "ROWS BEHIND" in status("--count").out
        Flusher("default", databases=[ON_SERVER]).compare()
        assert of_score("--count")["behind"] == 0


@everywhere
def test_columns_that_an_empty_server_has_reset_are_behind_and_are_mended(article: Article, backend: Backend) -> None:
    def column() -> Any:
        return Article.objects.using(ON_SERVER).values_list("score", flat=True).get()

    with isolate():  # a wrong address for one deploy
        Flusher("default", databases=[ON_SERVER]).compare()
        assert column() == 1
    assert backends.get_backend() is backend
    assert (article.score.get(), of_score("--count")["behind"]) == (5, 1)
    Flusher("default", databases=[ON_SERVER]).compare()
    assert (column(), of_score("--count")["behind"]) == (5, 0)


def lag() -> float | None:
    """What Prometheus is told by this process."""
    registry = CollectorRegistry()
    metrics.enable(registry)
    try:
        return registry.get_sample_value("dref_mirror_lag_seconds", {"alias": "default"})
    finally:
        metrics.disable()


@everywhere
@pytest.mark.usefixtures("following")
class TestSomebodyFlushes:
    def test_says_who(self) -> None:
        assert of_score()["holder"]["pid"] == os.getpid()
        said = status()
        assert (said.code, f"pid {os.getpid()}" in said.out) == (0, True)
        wait_until(lambda: lag() == 0, "nothing to wait", PATIENCE)

    @pytest.mark.trial
    def test_the_lag_grows_while_the_database_refuses(
        self, article: Article, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
    ) -> None:
        def refuse(*_: object) -> None:
            raise DatabaseError("the disk is full")

        with monkeypatch.context() as patch:
            patch.setattr(ColumnWriter, "update", refuse)
            article.score.increment()
            wait_until(lambda: (lag() or 0) > 1, "the lag to grow", PATIENCE)
            wait_until(lambda: "the disk is full" in caplog.text, "the failure to be logged", PATIENCE)
            assert "mirrored columns failed and will be restarted: DatabaseError: the disk is full" in caplog.text
        wait_until(lambda: lag() == 0, "the trouble to be over", PATIENCE)
        assert of_score("--count")["behind"] == 0


@pytest.mark.parametrize("arguments", [["--json"], ["--count"], ["--once", "--status"]])
@pytest.mark.usefixtures("memory")
def test_what_makes_no_sense_is_refused(arguments: list[str]) -> None:
    refused = dref("mirror", *arguments)
    assert (refused.code != 0, refused.out) == (True, "")
    assert "--status" in refused.err

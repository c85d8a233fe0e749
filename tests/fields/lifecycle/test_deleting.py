"""Deleting rows needs no room in the backend."""

import pytest
from django.db import transaction
from redis import Redis

from dref_django import Unavailable
from dref_django.backends.flows import pages
from dref_django.core.commands import Delete, Scan
from dref_django.fields.mirror import markers
from dref_django.refs import bulk
from tests.fields.shop.models import Article
from tests.support.kinds import installed, make
from tests.support.servers import RedisServer

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)


def names(backend):
    return {row.name for page in pages(backend, Scan()) for row in page}


def test_rows_without_values_store_nothing(articles, backend):
    articles.bulk_create([Article() for _ in range(5)])
    before = names(backend)
    articles.all().delete()
    assert names(backend) == before


def test_mirrored_value_that_existed_leaves_a_note(articles, backend):
    name = articles.create(score=5).score.name
    before = names(backend)
    articles.all().delete()
    assert names(backend) == before - {name} | {markers.read(name).name}


def test_full_redis_loses_the_values_of_deleted_rows(request):
    with (
        RedisServer(appendonly=False) as server,
        Redis.from_url(server.url) as client,
        installed(make("redis", request, options={"URL": server.url})),
    ):
        rows = Article.objects.bulk_create([Article(score=5, views=5) for _ in range(3)])
        client.config_set("maxmemory", 1)
        Article.objects.all().delete()
        assert [(row.score.get(), row.views.get()) for row in rows] == [(1, 0)] * 3


def test_values_that_were_deleted_before_an_outage_leave_their_notes(articles, backend, monkeypatch, caplog):
    rows = [articles.create(score=5) for _ in range(2)]
    scores = [row.score.name for row in rows]
    refused = scores[0]
    execute = backend.execute

    def refuse_one(commands, **options):
        if any(isinstance(command, Delete) and command.name == refused for command in commands):
            raise Unavailable("away")
        return execute(commands, **options)

    monkeypatch.setattr(bulk, "BATCH", 1)
    monkeypatch.setattr(backend, "execute", refuse_one)
    with transaction.atomic(articles.db):
        for row in reversed(rows):
            row.delete()
    assert "dref prune" in caplog.text
    assert [markers.read(score).name in names(backend) for score in scores] == [False, True]


def test_deletion_in_another_database_leaves_the_values_of_the_instances_own(memory):
    article = Article.objects.create(views=1)
    copy = Article.objects.using("pg").create(pk=article.pk, views=2)
    article.delete(using="pg")
    assert (Article.objects.get().views.get(), copy.views.get()) == (1, 0)


class TestCommitHooks:
    def test_earlier_hook_reads_the_value_of_a_deleted_row(self, articles):
        articles.create(pk=1, views=15)
        views = Article.views.at(1, using=articles.db)
        seen = []
        with transaction.atomic(articles.db):
            transaction.on_commit(lambda: seen.append(views.get()), articles.db)
            articles.delete()
        assert seen == [15]
        assert views.get() == 0

    def test_later_hook_can_change_a_row_that_was_created_again(self, articles):
        articles.create(pk=1, views=15)
        with transaction.atomic(articles.db):
            articles.delete()
            article = articles.create(pk=1)
            transaction.on_commit(article.views.increment, articles.db)
        assert article.views.get() == 1

    def test_later_hook_can_reuse_the_key(self, articles):
        articles.create(pk=1, views=15)
        with transaction.atomic(articles.db):
            articles.delete()
            transaction.on_commit(lambda: articles.create(pk=1, views=40), articles.db)
        assert articles.get().views.get() == 40

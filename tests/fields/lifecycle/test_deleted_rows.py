"""Values go only when their row is gone, and a deleted instance keeps them."""

from contextlib import contextmanager

import pytest
from django.db import connections, transaction
from django.db.models.signals import post_delete

from dref_django.fields import UnsavedRow
from tests.fields.shop.models import Article, Author, Review, Topic

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)
KEEP = {
    "sqlite": [
        "CREATE TRIGGER keep BEFORE DELETE ON shop_topic WHEN OLD.slug = 'kept' BEGIN SELECT RAISE(IGNORE); END",
        "DROP TRIGGER keep",
    ],
    "postgresql": [
        "CREATE RULE keep AS ON DELETE TO shop_topic WHERE OLD.slug = 'kept' DO INSTEAD NOTHING",
        "DROP RULE keep ON shop_topic",
    ],
}


def loaded(rows, **values):
    return rows.get(pk=rows.create(**values).pk)


@contextmanager
def after_each_deletion(model, function):
    def receiver(instance, **_):
        function(instance)

    post_delete.connect(receiver, model)
    try:
        yield
    finally:
        post_delete.disconnect(receiver, model)


@pytest.mark.not_mysql("a trigger cannot skip a deletion")
def test_row_that_the_database_keeps_has_its_values(database):
    topics = Topic.objects.using(database)
    kept, gone = (topics.create(slug=slug, followers=40) for slug in ("kept", "gone"))
    create, drop = KEEP[connections[database].vendor]
    with connections[database].cursor() as cursor:
        cursor.execute(create)
        try:
            topics.all().delete()
            topics.get().delete()
        finally:
            cursor.execute(drop)
    assert (kept.followers.get(), gone.followers.get()) == (40, 0)


def test_row_that_an_earlier_commit_hook_makes_again_keeps_its_value(articles):
    old = loaded(articles, pk=1, stock=1)
    with transaction.atomic(articles.db):
        transaction.on_commit(lambda: articles.create(pk=1, stock=50), articles.db)
        old.delete()
    assert articles.get().stock.get() == 50
    with pytest.raises(UnsavedRow, match="with_refs"):
        assert old.stock.loaded


def test_deleted_instance_has_its_values_and_can_be_saved_again(articles):
    article = loaded(articles, stock=40)
    stock = Article.stock.at(article.pk, using=articles.db)
    article.delete()
    assert (article.stock.loaded, f"{article.views}", stock.get()) == (40, "0", 10)
    article.save()
    assert articles.get().stock.get() == 40


@pytest.mark.usefixtures("memory")
class TestDeletedInstance:
    def test_does_not_show_the_row_that_gets_its_key_in_the_same_transaction(self):
        old = loaded(Article.objects, pk=1, stock=40)
        with transaction.atomic():
            old.delete()
            Article.objects.create(pk=1, stock=2, views=3)
        assert (old.stock.loaded, old.views.loaded) == (40, 0)

    def test_has_the_value_that_its_transaction_has_saved(self):
        article = Article.objects.create(stock=1)
        with transaction.atomic():
            article.stock = 40
            article.save()
            other = Article.objects.get()
            other.delete()
        assert other.stock.loaded == 40

    def test_of_a_child_that_keeps_its_parent_has_the_values_of_both(self):
        review = loaded(Review.objects, stock=40, stars=5)
        review.delete(keep_parents=True)
        assert (review.stock.loaded, review.stars.loaded) == (40, 5)

    def test_of_a_cascade_has_its_values_in_a_commit_hook(self):
        author = Review.objects.create(author=Author.objects.create(), stock=40, stars=5).author
        seen = []

        def show_later(review):
            transaction.on_commit(lambda: seen.append(f"{review.stock} {review.stars}"))

        with after_each_deletion(Review, show_later):
            author.delete()
        assert seen == ["40 5"]

    def test_of_a_queryset_raises_for_a_value_that_nobody_has_read(self):
        Article.objects.create(stock=40)
        instances = []
        with after_each_deletion(Article, instances.append):
            Article.objects.all().delete()
        with pytest.raises(UnsavedRow, match="with_refs"):
            assert instances[0].stock.loaded


@pytest.mark.usefixtures("memory")
@pytest.mark.parametrize(
    "_", [pytest.param("committing"), pytest.param("in a TestCase", marks=pytest.mark.django_db(transaction=False))]
)
def test_receiver_reads_and_copies_the_values_of_a_deleted_row(_):
    Article.objects.create(stock=40, views=1).views.delete()
    seen = []

    def archive(article):
        copy = Article(stock=article.stock, views=article.views)
        seen.extend([article.stock.loaded, copy.stock.loaded, copy.views.loaded])

    with after_each_deletion(Article, archive):
        Article.objects.all().delete()
    assert seen == [40, 40, 0]

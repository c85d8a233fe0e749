"""Values go only when their row is gone, and a deleted instance keeps them."""

from contextlib import contextmanager

import pytest
from asgiref.sync import async_to_sync
from django.contrib import admin
from django.core import serializers
from django.db import connections, transaction
from django.db.models.signals import post_delete
from django.http import HttpRequest
from django.template import Context, Template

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


def test_rows_that_a_queryset_has_loaded_can_be_created_again_after_its_deletion(articles):
    for stock in (3, 1):
        articles.create(stock=stock)
    rows = articles.order_by("pk")
    removed = list(rows)
    rows.delete()
    with pytest.raises(UnsavedRow, match="was deleted"):
        removed[0].stock.set(5)
    articles.bulk_create(removed)
    assert [row.stock.get() for row in articles.order_by("pk")] == [3, 1]


@pytest.mark.parametrize("is_listed", [False, True])
def test_instance_of_a_row_that_was_deleted_elsewhere_shows_no_default(articles, is_listed):
    pk = articles.create(stock=40).pk
    articles.create()
    article = list(articles.order_by("pk"))[0] if is_listed else articles.get(pk=pk)  # noqa: RUF015 -- all are loaded
    articles.filter(pk=pk).delete()
    for read in (lambda: article.stock.loaded, async_to_sync(article.stock.aloaded)):
        with pytest.raises(UnsavedRow, match="with_refs"):
            read()
    page = Template("[{{ article.stock|default_if_none:'' }}|{{ article.views }}]")
    assert page.render(Context({"article": article, "request": HttpRequest()})) == "[|0]"


class TestListThatRacesWithADeletion:
    @pytest.fixture
    def rows(self, memory):
        for stock in (40, 7):
            Article.objects.create(stock=stock)
        rows = list(Article.objects.order_by("pk"))
        Article.objects.filter(pk=rows[0].pk).delete()
        return rows

    def test_in_the_admin(self, rows):
        assert [admin.utils.lookup_field("stock", row)[2] for row in rows] == ["(unavailable)", 7]

    @pytest.mark.parametrize(
        ("text", "shown"),
        [
            ("{% if row.featured %}a{% else %}b{% endif %}", "b"),
            ("{% if row.stock > 9 %}a{% elif row.pk %}b{% endif %}", "b"),
            ("{% with left=row.stock %}{% if left %}a{% else %}b{% endif %}{% endwith %}", "a"),
            ("{% if row.stock.loaded %}a{% else %}b{% endif %}", "a"),
            ("{% if_flag row.featured %}a{% else %}b{% endif_flag %}", "b"),
            ("{{ row.featured|yesno }}", "no"),
            ("{% for name in row.reactions %}{{ name }}{% endfor %}", "like"),
            ("{% cache 0 card %}{{ row.stock }}{% endcache %}", "7"),
        ],
    )
    def test_on_a_page(self, memory, text, shown):
        gone = Article.objects.create(stock=40, featured=True, reactions={"wow": 1})
        Article.objects.create(stock=7, reactions={"like": 1})
        rows = list(Article.objects.order_by("pk"))
        gone.delete()
        page = Template("{% load cache dref %}{% for row in rows %}[" + text + "]{% endfor %}")
        assert page.render(Context({"rows": rows, "request": HttpRequest()})) == f"[][{shown}]"
        with pytest.raises(UnsavedRow):  # a mail must not go out with a gap
            page.render(Context({"rows": rows}))

    def test_in_a_dump(self, rows):
        dumped = serializers.serialize("python", rows, object_count=2)
        assert [each["fields"].get("stock") for each in dumped] == [None, 7]
        with pytest.raises(UnsavedRow):
            serializers.serialize("python", rows)


class TestRemovedValue:
    @pytest.fixture(autouse=True)
    def _rows(self, memory):
        for _ in range(3):
            Article.objects.create(stock=40).stock.delete()

    @pytest.mark.parametrize("rows", [Article.objects.all(), Article.objects.with_refs()], ids=["plain", "prefetched"])
    def test_costs_a_list_one_query_at_first(self, rows, django_assert_num_queries):
        with django_assert_num_queries(2):
            assert [row.stock.loaded for row in list(rows.all()) * 2] == [10] * 6

    def test_costs_no_query_if_the_row_was_loaded_later(self, monkeypatch, django_assert_num_queries):
        monkeypatch.setattr("dref_django.fields.reading.gone_rows.MARGIN", 0)
        with django_assert_num_queries(1):
            assert [row.stock.loaded for row in Article.objects.all()] == [10] * 3

    def test_costs_no_query_if_the_instance_has_removed_it(self, django_assert_num_queries):
        article = Article.objects.create(stock=40)
        with django_assert_num_queries(0):
            article.stock.delete()
            assert f"{article.stock} {article.stock.loaded}" == "10 10"


@pytest.mark.django_db(transaction=False)
@pytest.mark.usefixtures("memory")
def test_change_that_waits_for_the_commit_survives_the_deletion_of_its_row(django_capture_on_commit_callbacks):
    article = Article.objects.create(stock=40)
    with django_capture_on_commit_callbacks(execute=True):
        article.stock.on_commit().decrement()
        article.delete()
    assert article.stock.loaded == 40

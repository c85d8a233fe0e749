"""An instance keeps its values when it is saved as another row."""

import pickle
import tracemalloc
from contextlib import contextmanager
from copy import copy as shallow_copy
from copy import deepcopy

import pytest
from asgiref.sync import async_to_sync
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.forms import modelform_factory

from dref_django import InvalidValue, Lock, backends
from dref_django.core.commands import Read
from dref_django.fields import UnsavedRow
from tests.fields.counted import sent
from tests.fields.lifecycle import namespaces
from tests.fields.shop.models import Article, Product, Review, Topic

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)


def loaded(rows, **values):
    return rows.get(pk=rows.create(**values).pk)


def by_clearing_the_key(rows, article):
    article.pk = None
    article._state.adding = True
    assert article.stock.loaded == 40
    article.save()
    return article


def by_another_key(rows, article):
    article.pk += 100
    article.save()
    return article


def by_the_constructor(rows, article):
    return rows.create(stock=article.stock, featured=article.featured, views=article.views)


def in_bulk(rows, article):
    article.pk = None
    return rows.bulk_create([article])[0]


def after_pickling(rows, article):
    return by_clearing_the_key(rows, pickle.loads(pickle.dumps(article)))  # noqa: S301


WAYS = [by_clearing_the_key, by_another_key, by_the_constructor, in_bulk, after_pickling]


def test_copy_has_the_values_and_their_expiry_in_refs_of_its_own(articles, backend):
    original = articles.create(stock=40)
    original.featured.set(True, ttl=600)
    for way in WAYS:
        copy = articles.get(pk=way(articles, articles.get(pk=original.pk)).pk)
        assert (copy.stock.decrement(), copy.featured.get(), copy.views.get()) == (39, True, 0), way
        assert backend.execute([Read(copy.featured.name)])[0].left, way
    assert original.stock.get() == 40


@pytest.mark.usefixtures("memory")
class TestCopy:
    def test_in_another_database(self):
        article = loaded(Article.objects, stock=40)
        article.save(using="pg")
        assert Article.objects.using("pg").get().stock.decrement() == 39
        assert Article.objects.get().stock.get() == 40

    def test_that_replaces_a_row_replaces_all_its_values(self):
        other = Article.objects.create(stock=1, views=2)
        article = loaded(Article.objects, stock=40)
        article.pk = other.pk
        article.save()
        assert (other.stock.get(), other.views.get()) == (40, 0)

    @pytest.mark.parametrize("model", [Article, Review])
    def test_from_a_database_without_values_does_not_reset_a_live_row(self, model):
        live = model.objects.create(title="live", views=900)
        model.objects.using("pg").create(pk=live.pk, title="restored")
        with pytest.raises(InvalidValue, match=r"Article\.views.*update_fields"):
            model.objects.using("pg").get().save(using="default")
        assert (model.objects.get().title, live.views.get()) == ("live", 900)

        model.objects.using("pg").get().save(using="default", update_fields=["title"])
        assert (model.objects.get().title, Article.views.at(live.pk).get()) == ("restored", 900)

        restored = model.objects.using("pg").get()
        restored.views = 0
        restored.save(using="default")
        assert Article.views.at(live.pk).get() == 0

    def test_in_another_database_can_be_repeated(self):
        article = Article.objects.create(stock=40)
        for stock in (39, 38):
            article.stock.decrement()
            Article.objects.get().save(using="pg")
            assert Article.stock.at(article.pk, using="pg").get() == stock

    def test_in_another_database_does_not_revert_its_original(self):
        article = loaded(Article.objects, stock=40)
        for stock in (39, 38):
            article.save(using="pg")
            Article.stock.at(article.pk).decrement()
            article.save(using="default")
            assert (article.stock.get(), Article.stock.at(article.pk, using="pg").get()) == (stock, stock + 1)

    def test_that_was_moved_to_another_database_brings_its_values_back(self):
        article = loaded(Article.objects, stock=40)
        article.save(using="pg")
        Article.objects.all().delete()
        article.stock.decrement()
        article.save(using="default")
        assert Article.objects.get().stock.get() == 39

    def test_is_not_made_of_an_object_that_an_upsert_did_not_insert(self):
        stored = Product.objects.create(sku="a", ref=40)
        (skipped,) = Product.objects.bulk_create([Product(sku="a")], ignore_conflicts=True)
        skipped.pk = stored.pk
        skipped.save()
        assert Product.ref.at(stored.pk).get() == 40

    def test_is_not_made_of_a_parent_that_becomes_a_child(self):
        Review.objects.create(stock=40, stars=5).delete(keep_parents=True)
        article = Article.objects.get()
        review = Review(article_ptr_id=article.pk)
        vars(review).update(vars(article))
        review.save()
        assert (review.stock.get(), review.stars.get()) == (40, 3)

    def test_of_a_child_has_the_values_of_both_tables_and_their_mirrors(self):
        review = loaded(Review.objects, stock=40, stars=5, score=9)
        review.pk = review.id = None
        review.save()
        copy = Review.objects.latest("pk")
        assert (Review.objects.count(), copy.stock.get(), copy.stars.get(), copy.score_mirror) == (2, 40, 5, 9)

    def test_has_an_assigned_value_and_the_edit_of_a_form(self):
        original = Article.objects.create(stock=1, views=2, label="a")
        form = modelform_factory(Article, fields=["stock"])(
            {"stock": 50, "initial-stock": 1}, instance=Article.objects.get()
        )
        copy = form.save(commit=False)
        copy.pk = None
        copy.views = 0
        copy.save()
        assert (copy.stock.get(), copy.views.get(), copy.label.get(), original.stock.get()) == (50, 0, "a", 1)

    def test_has_a_value_that_waits_for_the_commit(self):
        with transaction.atomic():
            copy = by_clearing_the_key(Article.objects, loaded(Article.objects, stock=40))
        assert copy.stock.get() == 40

    def test_can_be_changed_inside_its_transaction_and_saved_again(self):
        article = loaded(Article.objects, stock=40, views=5)
        with transaction.atomic():
            copy = by_clearing_the_key(Article.objects, article)
            copy.views.set(0)
            Article.stock.at(copy.pk).decrement()
            copy.save()
        assert (copy.stock.get(), copy.views.get()) == (39, 0)

    def test_that_was_changed_and_rolled_back_can_be_retried(self):
        article = loaded(Article.objects, stock=40)
        for fails in (True, False):
            with transaction.atomic():
                article.pk = None
                article.save()
                article.stock.decrement()
                transaction.set_rollback(fails)
        assert article.stock.get() == 39

    def test_of_a_hundred_rows_takes_three_round_trips(self):
        Article.objects.bulk_create(Article(stock=number) for number in range(100))
        rows = list(Article.objects.order_by("pk"))
        for row in rows:
            row.pk += 100
        with sent(backends.get_backend()) as batches:
            Article.objects.bulk_create(rows)
        assert len(batches) == 3
        assert [row.stock.loaded for row in Article.objects.order_by("pk")] == [*range(100)] * 2

    def test_is_refused_where_conflicts_are_ignored(self):
        article = loaded(Article.objects, stock=40)
        article.pk = None
        with pytest.raises(ValueError, match="Copies of rows"):
            Article.objects.bulk_create([article], ignore_conflicts=True)

    def test_of_a_row_that_was_deleted_elsewhere_has_the_prefetched_value_or_raises(self):
        article = loaded(Article.objects, stock=40)
        prefetched = Article.objects.with_refs().get()
        Article.objects.all().delete()
        for copy in (article.save, lambda: Article(stock=article.stock)):
            with pytest.raises(UnsavedRow, match="with_refs"):
                copy()
        prefetched.save()
        assert Article.objects.get().stock.get() == 40


@pytest.mark.usefixtures("memory")
class TestAssignedAttribute:
    def test_is_refused_by_a_stored_row_and_by_another_field(self):
        one = Article.objects.create(stock=1)
        other = Article.objects.create(stock=2)
        with pytest.raises(InvalidValue, match="loaded"):
            one.stock = other.stock
        with pytest.raises(InvalidValue, match="loaded"):
            Article(views=one.stock)

    def test_is_refused_if_it_was_kept_from_before_an_assignment(self):
        article = Article.objects.create(stock=3)
        old = article.stock
        article.stock = 9
        with pytest.raises(InvalidValue, match="loaded"):
            article.stock = old

    def test_does_not_share_its_dict(self):
        original = Article(reactions={"like": 1})
        copy = Article(reactions=original.reactions)
        copy.reactions.loaded["like"] = 2
        assert original.reactions.loaded == {"like": 1}


@pytest.mark.parametrize("pair", [("default", "memory"), ("pg", "redis")], indirect=True, ids="-".join)
@pytest.mark.parametrize("is_manual", [False, True])
def test_retried_insert_takes_no_values_from_the_row_that_got_its_key(database, is_manual):
    topics = Topic.objects.using(database)
    topic = Topic(slug="taken")
    with transaction.atomic(database):
        topics.create(slug="earlier")
        savepoint = connections[database].savepoint() if is_manual else None
        topic.save(using=database)
        if is_manual:
            transaction.savepoint_rollback(savepoint, database)
        else:
            transaction.set_rollback(True, database)
    topics.create(slug="taken", followers=900)
    topic.slug = "free"
    topic.save()
    assert topic.followers.get() == 0


@pytest.mark.usefixtures("memory")
def test_rollback_to_a_savepoint_voids_only_the_inserts_since():
    with transaction.atomic():
        with transaction.atomic():
            before = Topic.objects.create(slug="before")
        with transaction.atomic():
            undone = Topic.objects.create(slug="taken")
            transaction.set_rollback(True)
        after = Topic.objects.create(slug="taken")
    for topic in (before, after):
        Topic.followers.at(topic.pk).set(900)
    for number, topic in enumerate((before, undone, after)):
        topic.slug = f"copy{number}"
        topic.save()
    assert [topic.followers.get() for topic in (before, undone, after)] == [900, 0, 900]


@contextmanager
def in_tenant(name):
    token = namespaces.tenant.set(name)
    try:
        yield
    finally:
        namespaces.tenant.reset(token)


@pytest.mark.usefixtures("memory")
class TestOwnNamespaceFunction:
    @pytest.fixture(autouse=True)
    def _namespace(self, settings):
        settings.DREF_FIELD_NAMESPACE = "tests.fields.lifecycle.namespaces.of_tenant"

    @pytest.mark.parametrize("way", WAYS)
    @pytest.mark.parametrize("is_loaded", [False, True])
    def test_copy_has_the_values_of_its_originals_tenant(self, way, is_loaded):
        with in_tenant("template"):
            article = Article.objects.create()
            Article.stock.at(article.pk).set(40)
            Article.objects.create()
            if is_loaded:
                article, _ = Article.objects.order_by("pk")
        with in_tenant("customer"):
            Article.stock.at(article.pk).set(1)
            assert way(Article.objects, article).stock.get() == 40

    def test_row_that_was_loaded_without_a_tenant_is_copied_in_the_active_one(self):
        with in_tenant("customer"):
            Article.objects.create(stock=40)
        article = Article.objects.get()
        with in_tenant("customer"):
            assert by_clearing_the_key(Article.objects, article).stock.get() == 40


class AlwaysDefault:
    def db_for_write(self, model, **hints):
        return "default"


@pytest.mark.usefixtures("memory")
def test_value_for_another_database_is_refused_if_a_router_gives_it_to_a_live_row(settings):
    live = Article.objects.create(views=900)
    settings.DATABASE_ROUTERS = [AlwaysDefault()]
    with pytest.raises(ImproperlyConfigured, match="DREF_SAME_DATABASE"):
        Article(pk=live.pk, views=3).save_base(raw=True, using="pg")
    assert (live.views.get(), Article.objects.using("pg").count()) == (900, 0)


@pytest.mark.usefixtures("memory")
@pytest.mark.parametrize("duplicate", [shallow_copy, deepcopy])
class TestCopiedInstance:
    def test_archives_the_values_and_expiry_from_before_a_change(self, duplicate):
        article = loaded(Article.objects, stock=7)
        article.featured.set(True, ttl=600)
        archive = duplicate(duplicate(article))
        archive.pk = None
        article.stock = 0
        article.featured = False
        article.save()
        archive.save()
        assert (archive.stock.get(), archive.featured.get(), article.stock.get()) == (7, True, 0)
        assert backends.get_backend().execute([Read(archive.featured.name)])[0].left

    def test_keeps_its_value_through_an_async_change(self, duplicate):
        article = loaded(Article.objects, stock=7)
        before = duplicate(article)
        async_to_sync(article.stock.adecrement)()
        assert before.stock.loaded == 7

    def test_reads_again_under_a_later_lock(self, duplicate):
        article = loaded(Article.objects, stock=7)
        with Lock("stock"):
            before = duplicate(article)
            article.stock.decrement()
            assert before.stock.loaded == 7
        with Lock("stock"):
            assert before.stock.loaded == 6

    def test_costs_one_read_at_the_first_change_and_none_before(self, duplicate):
        article = loaded(Article.objects, stock=7)
        with sent(backends.get_backend()) as batches:
            before = duplicate(article)
            assert not batches
            article.stock.decrement()
            article.stock.decrement()
        assert (len(batches), before.stock.loaded) == (3, 7)

    def test_does_not_freeze_its_source_or_other_copies(self, duplicate):
        """Each test of a `TestCase` gets such a copy of the rows from `setUpTestData()`."""
        source = loaded(Article.objects, stock=7)
        one, other = duplicate(source), duplicate(source)
        one.stock.decrement()
        assert (source.stock.loaded, other.stock.loaded) == (6, 6)

    def test_keeps_its_value_if_the_copies_in_between_are_gone(self, duplicate):
        article = loaded(Article.objects, stock=7)
        last = duplicate(duplicate(duplicate(duplicate(article))))
        article.stock.decrement()
        assert last.stock.loaded == 7

    def test_series_of_copies_takes_linear_memory(self, duplicate):
        rows = [loaded(Article.objects, stock=7)]
        tracemalloc.start()
        try:
            for _ in range(300):
                rows.append(duplicate(rows[-1]))
            used, _ = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert used < 10_000 * len(rows)
        rows[0].stock.decrement()
        assert rows[-1].stock.loaded == 7

"""`dref prune --delete` keeps the values of rows that it cannot see, and says so."""

import secrets

import pytest
from django.db import connections

from dref_django.backends import get_backend
from dref_django.core.commands import Read, Write
from dref_django.fields.names import Pattern
from tests.fields.shop.models import Article, Topic
from tests.fields.site import ModelSite, sqlite
from tests.management.conftest import dref

MODELS = """
    import uuid
    from dref_django import Counter
    total = Counter("total.hits")
    def shared(model, alias):
        return ""
    class Router:
        def allow_migrate(self, db, app_label, **hints):
            return db == "default"
    class Hiding(models.Manager):
        def get_queryset(self):
            return super().get_queryset().exclude(pk=1)
    class Article(models.Model):
        views, objects = DRefCounterField(), Hiding()
        class Meta:
            base_manager_name = "objects"
    class Draft(Article):
        class Meta:
            proxy = True
    class Page(models.Model):
        slug, hits = models.SlugField(primary_key=True), DRefCounterField(name="{pk}.hits")
    class Show(models.Model):
        id = models.UUIDField(primary_key=True, default=uuid.uuid4)
    class Seat(models.Model):
        pk = models.CompositePrimaryKey("show", "number")
        show, number = models.ForeignKey(Show, models.CASCADE), models.IntegerField()
        bookings = DRefCounterField()
"""
START = """
        manage("makemigrations shop"), manage("migrate"), manage("migrate --database=archive")
"""
PRUNE = """
        def prune(more=""):
            return manage(f"dref prune --delete --older-than=0 {more}")
        def views():
            return [Article.views.at(pk).get() for pk in (1, 2, 3)]
"""


@pytest.fixture
def site(tmp_path, redis_server):
    made = ModelSite(tmp_path, redis_server.url)
    made.settings["DATABASES"]["archive"] = made.database("archive.db")
    made.models(MODELS)
    return made


@pytest.mark.trial
def test_values_in_use_are_kept(site):
    program = """
        Article.objects.create(views=900), Article.views.at(2).set(5), Counter("total.hits").set(7)
        seat = Seat.objects.create(show=Show.objects.create(), number=1, bookings=8)
        assert "FAILED" not in prune()
        assert (views(), Counter("total.hits").get(), seat.bookings.get()) == ([900, 0, 0], 7, 8)

        page = Page.objects.using("archive").create(slug="home", hits=9)
        django.db.connection.cursor().execute("DROP TABLE shop_seat")
        for model, reason in {"Page": "slash", "Draft": "declares the field", "Seat": "lacks its table"}.items():
            said = prune(f"shop.{model} --database=default")
            assert "FAILED" in said and reason in said, said
        assert page.hits.get() == 9
    """
    site.run(START + PRUNE + program)


@pytest.mark.trial
def test_all_databases_with_the_same_names_are_asked(site):
    site.settings["DREF_FIELD_NAMESPACE"] = "shop.models.shared"
    program = """
        Article.objects.using("archive").create(pk=2, views=7), Article.objects.create(pk=3, views=900)
        Article.views.at(1).set(5)
        assert "FAILED" not in prune("--database=archive")
        assert views() == [0, 7, 900]
        from django.test import override_settings
        with override_settings(DATABASE_ROUTERS=["shop.models.Router"]):
            assert "FAILED" not in prune()
        assert views() == [0, 7, 900]
    """
    site.run(START + PRUNE + program)
    site.settings["DATABASES"]["archive"] = sqlite("unmounted/archive.db")
    program = """
        for said in (prune("--database=default"), prune()):
            assert "FAILED" in said and "'archive'" in said and "unable to open" in said, said
        assert views() == [0, 7, 900]
    """
    site.run(PRUNE + program)


@pytest.mark.django_db(databases=["default", "pg"])
@pytest.mark.usefixtures("memory")
def test_under_row_level_security_refs_are_listed_but_not_deleted():
    hidden, gone = (Article.objects.using("pg").create(title=title, views=900) for title in "ab")
    prune = ("prune", "shop.Article", "--database=pg", "--older-than=0")
    role = f"dref_{secrets.token_hex(6)}"
    with connections["pg"].cursor() as cursor:  # the test's rollback undoes all of this
        cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")
        cursor.execute("DELETE FROM shop_article WHERE title = 'b'")
        cursor.execute("ALTER TABLE shop_article ENABLE ROW LEVEL SECURITY")
        cursor.execute(f"CREATE ROLE {role} IN ROLE pg_read_all_data")
        cursor.execute(f"SET LOCAL ROLE {role}")
        listed = dref(*prune)
        skipped = dref(*prune, "--delete")
        cursor.execute("RESET ROLE")
    assert (listed.code, skipped.code) == (0, 1)
    assert gone.views.name in listed.out
    assert "row-level security" in skipped.err
    assert (hidden.views.get(), gone.views.get()) == (900, 900)
    assert dref(*prune, "--delete").code == 0
    assert (hidden.views.get(), gone.views.get()) == (900, 0)


def no_namespace(model, alias):
    # An earlier test's fixture may have added a database, which these tests may not query.
    return "" if alias in ("default", "pg", "unused") else alias


@pytest.mark.django_db(databases=["default", "pg"])
@pytest.mark.usefixtures("memory")
class TestSharedNames:
    @pytest.fixture(autouse=True)
    def _shared(self, settings):
        settings.DREF_FIELD_NAMESPACE = f"{__name__}.no_namespace"

    def test_database_that_hides_nothing_does_not_clear_the_doubt_about_another(self):
        hidden = Article.objects.using("pg").create(views=900)
        role = f"dref_{secrets.token_hex(6)}"
        with connections["pg"].cursor() as cursor:
            cursor.execute("SET CONSTRAINTS ALL IMMEDIATE")
            cursor.execute("ALTER TABLE shop_article ENABLE ROW LEVEL SECURITY")
            cursor.execute(f"CREATE ROLE {role} IN ROLE pg_read_all_data")
            cursor.execute(f"SET LOCAL ROLE {role}")
        assert "row-level security" in dref("prune", "shop.Article", "--database=pg", "--older-than=0", "--delete").err
        assert hidden.views.get() == 900

    def test_row_in_a_database_that_was_not_named_keeps_its_values(self):
        elsewhere = Article.objects.using("pg").create(views=900)
        assert dref("prune", "shop.Article", "--database=default", "--older-than=0", "--delete").code == 0
        assert elsewhere.views.get() == 900

    def test_database_that_cannot_be_read_may_have_the_row(self):
        Article.views.at(1).set(5)
        with connections["pg"].cursor() as cursor:
            cursor.execute("ALTER TABLE shop_article RENAME id TO other_id")
        assert dref("prune", "shop.Article", "--database=default", "--older-than=0", "--delete").code == 1
        assert Article.views.at(1).get() == 5

    def test_database_without_the_table_has_no_rows(self):
        Article.views.at(1).set(5)
        with connections["pg"].cursor() as cursor:
            cursor.execute("ALTER TABLE shop_article RENAME TO other_table")
        assert dref("prune", "shop.Article", "--database=default", "--older-than=0", "--delete").code == 0
        assert Article.views.at(1).get() == 0

    def test_empty_entry_of_databases_is_not_asked(self, monkeypatch):
        Article.views.at(1).set(5)
        with monkeypatch.context() as patch:
            patch.setitem(connections.settings, "unused", connections.configure_settings({})["default"])
            assert dref("prune", "shop.Article", "--database=default", "--older-than=0", "--delete").code == 0
        assert Article.views.at(1).get() == 0

    def test_name_that_may_be_of_another_tenant_is_kept(self, monkeypatch):
        backend = get_backend()
        monkeypatch.setattr(Topic.followers.field, "pattern", Pattern("{pk}.fans", None, Topic, "followers"))
        backend.execute([Write("acme/news.fans", 9), Write("news.fans", 9)])
        dref("prune", "shop.Topic", "--database=default", "--older-than=0", "--delete")
        assert [reply.data for reply in backend.execute([Read("acme/news.fans"), Read("news.fans")])] == [9, None]

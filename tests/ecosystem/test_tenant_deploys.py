"""django-tenants: a changed pattern, and a cascade from a shared row, reach the values of all tenants."""

import pytest

from tests.ecosystem.tenant_model_site import SETTINGS
from tests.fields.site import ModelSite
from tests.releases.stores import new_database

MODELS = """
    from blog.models import Plan
    class Article(models.Model):
        plan = models.ForeignKey(Plan, models.DB_CASCADE)
        views = DRefCounterField({})
    class Comment(models.Model):
        article = models.ForeignKey(Article, models.DB_CASCADE)
        likes = DRefCounterField()
"""
SHARED_MODELS = """
    class Plan(models.Model):
        pass
    class Price(models.Model):
        plan = models.ForeignKey(Plan, models.DB_CASCADE)
        uses = DRefCounterField()
"""
FILL = """
    manage("makemigrations blog shop"), manage("migrate_schemas --shared")
    plans = [Plan.objects.create(), Plan.objects.create()]
    Price.objects.create(plan=plans[0], uses=3)
    for name, plan in zip(["north", "south"], plans):
        with Client.objects.create(schema_name=name):
            Comment.objects.create(article=Article.objects.create(plan=plan, views=7), likes=2)
"""
STORED = """
    def stored(name):
        with Client.objects.get(schema_name=name):
            return Article.views.at(1).get(), Comment.likes.at(1).get()
"""


@pytest.fixture
def site(tmp_path, redis_server, postgres_server):
    site = ModelSite(tmp_path, redis_server.url)
    with new_database(postgres_server.url) as database:
        site.settings |= SETTINGS | {name: [*SETTINGS[name], "blog"] for name in ("SHARED_APPS", "INSTALLED_APPS")}
        site.settings["DREF_FIELD_NAMESPACE"] = "dref_django.fields.names.by_schema"
        site.settings["DATABASES"] = {"default": {**database, "ENGINE": "django_tenants.postgresql_backend"}}
        site.models(SHARED_MODELS, "blog")
        site.models(MODELS.format(""))
        site.run(FILL)
        yield site


def test_cascade_from_a_shared_row(site):
    program = """
    with Client.objects.get(schema_name="south"):
        Plan.objects.filter(pk=1).delete()
        assert django.db.connection.schema_name == "south"
    assert (stored("north"), stored("south"), Price.uses.at(1).get()) == ((0, 0), (7, 2), 0)
    Plan.objects.get().delete()
    assert stored("south") == (0, 0)
    """
    site.run(STORED + program)


def test_migrate_stops_until_each_tenant_has_moved_its_values(site):
    site.models(MODELS.format("name='views:{pk}'"))
    program = """
    for tenant in Client.objects.all():
        assert "in each tenant" in manage("migrate_schemas")
        with tenant:
            manage("dref rename shop.article.{pk}.views shop.Article.views")
    assert "FAILED" not in manage("migrate_schemas")
    assert stored("north") == stored("south") == (7, 2)
    """
    site.run(STORED + program)

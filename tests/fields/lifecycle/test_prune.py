"""`manage.py dref prune`: refs whose row is gone are found, and no others."""

from types import SimpleNamespace

import pytest
from django.db import connections

from dref_django import Counter
from dref_django.backends import Backend
from dref_django.core.commands import Delete, Read, Write
from dref_django.fields import DRefQuerySet
from tests.fields.counted import sent
from tests.fields.shop.models import Article, Topic
from tests.management.conftest import dref
from tests.support.children import Child
from tests.support.patience import PATIENCE
from tests.support.processes import running, wait_until

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)
Articles = DRefQuerySet[Article]


def names(*arguments: str, database: str) -> list[str]:
    return sorted(r["name"] for r in dref("prune", "--json", f"--database={database}", *arguments).records)


def leave_orphans(database: str) -> tuple[Article, Article]:
    """A row, and one that raw SQL removes behind Django's back."""
    rows = Article.objects.using(database)
    kept, gone = rows.create(title="a", views=1), rows.create(title="b", views=2, featured=True)
    with connections[database].cursor() as cursor:
        cursor.execute("DELETE FROM shop_article WHERE id = %s", [gone.pk])
    return kept, gone


class TestPrune:
    def test_lists_what_has_no_row_and_deletes_nothing(self, database: str) -> None:
        kept, gone = leave_orphans(database)
        for _ in range(2):
            assert names("--older-than=0", database=database) == [gone.featured.name, gone.views.name]
        assert kept.views.get() == 1

    def test_deletes_when_it_is_told_to(self, database: str) -> None:
        kept, gone = leave_orphans(database)
        done = dref("prune", "--older-than=0", "--delete", f"--database={database}")
        assert done.out.count(" deleted") == 2
        assert (kept.views.get(), gone.views.get()) == (1, 0)
        assert names("--older-than=0", database=database) == []

    def test_leaves_young_ones_alone(self, database: str) -> None:
        leave_orphans(database)
        assert names(database=database) == []

    def test_leaves_refs_of_others_alone(self, database: str, backend: Backend) -> None:
        prefix = "" if database == "default" else f"{database}/"
        others = [f"{prefix}{name}" for name in ("shop.article.total.views", "shop.article.7", "shop.x.7.views")]
        for name in others:
            backend.execute([Write(name, 1)])
        assert names("--older-than=0", database=database) == []

    def test_leaves_a_declared_ref_alone_that_is_named_like_a_field(self, memory):
        total = Counter("shop.article.0.views")
        total.set(7)
        assert names("--older-than=0", database="default") == []

    def test_finds_those_of_groups_and_patterns(self, database: str) -> None:
        topics = Topic.objects.using(database)
        topics.create(slug="a.b", hits=1, followers=2)
        assert names("--older-than=0", database=database) == []
        with connections[database].cursor() as cursor:
            cursor.execute("DELETE FROM shop_topic")
        assert len(names("shop.Topic", "--older-than=0", database=database)) == 2

    def test_looks_at_chosen_models_only(self, database: str) -> None:
        leave_orphans(database)
        assert names("shop.Topic", "--older-than=0", database=database) == []
        assert len(names("shop", "--older-than=0", database=database)) == 2

    def test_looks_at_chosen_databases_only(self, memory):
        _, gone = leave_orphans("default")
        Article.objects.using("pg").create(pk=gone.pk)
        assert names("--older-than=0", database="pg") == []
        assert len(names("--older-than=0", database="default")) == 2

    def test_leaves_unmanaged_models_alone(self, memory, monkeypatch):
        leave_orphans("default")
        monkeypatch.setattr(Article._meta, "managed", False)
        assert names("--older-than=0", database="default") == []

    def test_does_not_trust_a_table_that_a_router_excludes(self, memory, settings):
        leave_orphans("default")
        settings.DATABASE_ROUTERS = [SimpleNamespace(allow_migrate=lambda db, app_label, **hints: db == "pg")]
        assert names("--older-than=0", database="default") == []

    def test_app_without_models_does_not_stand_for_all_apps(self, database, settings):
        leave_orphans(database)
        settings.INSTALLED_APPS = ["dref_django", "tests.fields.shop", "django.contrib.humanize"]
        dref("prune", "humanize", "--older-than=0", "--delete", f"--database={database}")
        assert len(names("--older-than=0", database=database)) == 2

    def test_does_not_delete_what_changes_meanwhile(self, database: str, backend: Backend) -> None:
        from dref_django.fields.lifecycle import orphans

        _, gone = leave_orphans(database)
        field = Article.views.field
        others = [Article.views.at(gone.pk + step, using=database) for step in (1, 2)]
        for ref in others:
            ref.set(7)
        (found,) = orphans.orphans(field, [database], 0)
        gone.views.increment()
        assert [orphan.name for orphan, is_deleted in orphans.delete_each(found) if not is_deleted] == [gone.views.name]
        assert [ref.get() for ref in (gone.views, *others)] == [3, 0, 0]

    def test_deletes_in_batches(self, database, backend):
        Article.objects.using(database).bulk_create([Article(views=5) for _ in range(150)])
        with connections[database].cursor() as cursor:
            cursor.execute("DELETE FROM shop_article")
        with sent(backend) as batches:
            done = dref("prune", "shop.Article", "--older-than=0", "--delete", f"--database={database}")
        assert done.out.count(" deleted") == 150
        assert len([batch for batch in batches if isinstance(batch[0], Delete)]) == 2
        assert names("--older-than=0", database=database) == []

    @pytest.mark.parametrize("arguments", [["shop.Nothing"], ["nothing"], ["--delete", "--dry-run"], ["--database=x"]])
    def test_refuses_what_makes_no_sense(self, arguments: list[str]) -> None:
        assert dref("prune", *arguments).code != 0

    def test_dotted_path_of_a_model_gets_advice(self):
        assert "Name apps and models as shop" in dref("prune", "tests.fields.shop.Article").err


DELETES = """
import os, signal
from django.db import connections, transaction
connections.settings["pg"]["NAME"] = os.environ["DREF_TEST_PG_NAME"]
from tests.fields.shop.models import Article
with transaction.atomic(using="pg"):
    transaction.on_commit(lambda: os.kill(os.getpid(), signal.SIGKILL), using="pg")
    Article.objects.using("pg").all().delete()
"""


@pytest.mark.parametrize("pair", [("pg", "redis"), ("pg", "postgres")], indirect=True, ids="-".join)
def test_killed_between_the_commit_and_the_deletion_of_the_refs_leaves_what_prune_finds(backend: Backend) -> None:
    article = Article.objects.using("pg").create(title="a", views=5)
    name = article.views.name
    environment = {"DREF_TEST_PG_NAME": str(connections["pg"].settings_dict["NAME"])}
    with Child(DELETES, backend, environment) as child:
        wait_until(lambda: not running(child.pid), "the child to be killed", PATIENCE)
    assert not Article.objects.using("pg").exists()
    assert backend.execute([Read(name)])[0].data == 5
    assert names("--older-than=0", database="pg") == [name]

"""What staff have recorded about a row's value ends with the row, and never reaches a later row with its key."""

from unittest import mock

import pytest
from django.db import connections
from django.db.transaction import atomic, set_rollback

from dref_django.core.commands import Delete
from dref_django.refs import catalog
from tests.fields.shop.models import Article
from tests.management.conftest import dref

pytestmark = pytest.mark.django_db(
    transaction=True, databases=["default", "pg"], available_apps=["dref_django", "tests.fields.shop"]
)


def with_history(row):
    """Changes a value of the row in the shell, and returns its name."""
    dref("set", row.stock.name, "4")
    assert catalog.records(row.stock.name)
    return row.stock.name


def test_many_rows_send_deletions_only_for_histories_that_exist(articles, backend):
    rows = articles.bulk_create([Article(pk=pk, stock=1) for pk in range(1, 31)])
    name = with_history(rows[7])
    with mock.patch.object(backend, "send", wraps=backend.send) as send:
        articles.delete()
    deleted = [each.name for call in send.call_args_list for each in call.args[0] if isinstance(each, Delete)]
    assert sum("history" in each for each in deleted) == 1
    assert catalog.records(name) == []


@pytest.mark.usefixtures("memory")
class TestReusedKey:
    @pytest.mark.parametrize("values", [{}, {"stock": 9}])
    def test_in_the_transaction_of_the_deletion(self, values):
        name = with_history(Article.objects.create(pk=1))
        with atomic():
            Article.objects.all().delete()
            Article.objects.create(pk=1, **values)
        assert catalog.records(name) == []

    def test_after_a_deletion_by_sql(self):
        name = with_history(Article.objects.create(pk=1))
        with connections["default"].cursor() as cursor:
            cursor.execute(f"DELETE FROM {Article._meta.db_table}")  # noqa: S608
        Article.objects.create(pk=1)
        assert catalog.records(name) == []

    def test_history_survives_a_rollback(self):
        name = with_history(Article.objects.create(pk=1))
        with atomic():
            Article.objects.all().delete()
            Article.objects.create(pk=1)
            set_rollback(True)
        assert catalog.records(name)

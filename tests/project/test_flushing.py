"""After a transactional test the database is as `migrate` left it, whichever models the test has used."""

import pytest
from django.contrib.auth.models import Permission, User
from django.db import connections
from django.test import TransactionTestCase
from django.test.utils import CaptureQueriesContext

from tests.fields.shop.models import Article, Author

pytestmark = pytest.mark.django_db(transaction=True, databases=["default", "pg"])


class Case(TransactionTestCase):
    __test__ = False
    databases = frozenset({"default", "pg"})


@pytest.fixture(params=["default", "pg"])
def alias(request, dref_isolated):
    return request.param


def test_only_tables_with_rows_are_emptied(alias):
    Article.objects.using(alias).create(title="a", author=Author.objects.using(alias).create(name="Ada"))
    with CaptureQueriesContext(connections[alias]) as queries:
        Case()._fixture_teardown()
    emptying = {query["sql"] for query in queries if query["sql"].startswith(("DELETE", "TRUNCATE"))}
    quote = connections[alias].ops.quote_name
    assert emptying == {f"DELETE FROM {quote(table)}" for table in ("shop_article", "shop_author")}  # noqa: S608
    assert not Article.objects.using(alias).exists()


def test_permissions_that_a_test_has_changed_are_made_again(alias):
    User.objects.using(alias).create(username="ada")
    Permission.objects.using(alias).filter(codename="view_ref").delete()
    Case()._fixture_teardown()
    assert Permission.objects.using(alias).filter(codename="view_ref").exists()
    assert not User.objects.using(alias).exists()

"""Plain operations on rows take few round trips, and need no backend."""

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

from tests.fields.counted import sent
from tests.fields.shop.models import Article
from tests.settings import NOWHERE_REDIS
from tests.support.kinds import installed, make

pytestmark = pytest.mark.django_db(
    databases=["default", "pg"], transaction=True, available_apps=["dref_django", "tests.fields.shop"]
)
COSTS = {
    "create": (lambda rows, _: rows.create(), 1, 1),
    "bulk_create": (lambda rows, _: rows.bulk_create([Article(), Article()]), 1, 1),
    "load": (lambda rows, _: list(rows.all()), 0, 1),
    "save": (lambda _, row: row.save(), 0, 1),
    "increment": (lambda _, row: row.views.increment(), 1, 0),
}
"""Each operation with its requests to the backend and its SQL statements."""


@pytest.mark.parametrize("pair", [("default", "memory"), ("pg", "redis")], indirect=True, ids="-".join)
def test_round_trips(articles, backend):
    row = articles.get(pk=articles.create(views=1).pk)
    for name, (operation, *expected) in COSTS.items():
        if name == "bulk_create" and not connections[articles.db].features.can_return_rows_from_bulk_insert:
            expected = [0, 1]  # MySQL returns no keys, so there is nothing to send
        with sent(backend) as batches, CaptureQueriesContext(connections[articles.db]) as queries:
            operation(articles, row)
        statements = [each for each in queries if each["sql"] not in ("BEGIN", "COMMIT")]
        assert [len(batches), len(statements)] == expected, name


def test_rows_are_created_saved_and_deleted_during_an_outage(request):
    with installed(make("redis", request, options={"URL": NOWHERE_REDIS}, timeout=0.05)):
        article = Article.objects.get(pk=Article.objects.create().pk)
        article.title = "changed"
        article.save()
        Article.objects.bulk_create([Article(title="kept"), Article(title="gone")])
        article.delete()
        Article.objects.filter(title="gone").delete()
    assert [row.title for row in Article.objects.all()] == ["kept"]


@pytest.mark.usefixtures("memory")
def test_import_adds_no_commit_hook_per_row():
    """Each rollback to a savepoint goes through all hooks, so an import that skips duplicates would be quadratic."""
    with transaction.atomic():
        for title in "abc":
            Article.objects.get_or_create(title=title)
        assert len(connections["default"].run_on_commit) == 1

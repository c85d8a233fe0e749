"""The UPDATE of mirrored columns does not compare every row with every value, whatever PostgreSQL's statistics say."""

import pytest
from django.db import connections

from dref_django.fields.mirror.writer import ColumnWriter, Target
from tests.fields.shop.models import Article

ROWS = 10_000
CHANGED = 30


def rows_handled(plan):
    """The rows that all steps of a plan have passed on or rejected."""
    per_loop = sum(count for name, count in plan.items() if name.startswith(("Actual Rows", "Rows Removed")))
    return per_loop * plan["Actual Loops"] + sum(map(rows_handled, plan.get("Plans", ())))


def fill(first):
    return (
        "INSERT INTO shop_article (id, title, score_mirror, score_version, hot_mirror, hot_version) "
        f"SELECT generate_series({first}, {ROWS}), '', 1, 0, false, 0"
    )


@pytest.mark.django_db(databases=["pg"])
@pytest.mark.usefixtures("memory")
@pytest.mark.parametrize("left", [0, 1])
def test_update_is_bounded_in_a_table_that_was_analyzed_during_a_new_import(left):
    connection = connections["pg"]
    targets = [Target(pk, 2 * pk, 3 * pk) for pk in range(ROWS, ROWS - CHANGED, -1)]
    update, parameters = ColumnWriter(Article.score.field.columns).statement(connection, targets)
    with connection.cursor() as cursor:
        # It hides the real table, whose statistics would outlast the test's transaction.
        cursor.execute("CREATE TEMPORARY TABLE shop_article (LIKE shop_article INCLUDING ALL)")
        cursor.execute(fill(1))
        cursor.execute("DELETE FROM shop_article WHERE id > %s", [left])
        cursor.execute("ANALYZE shop_article")
        cursor.execute(fill(left + 1))
        cursor.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {update}", parameters)
        (explained,) = cursor.fetchone()[0]

    assert rows_handled(explained["Plan"]) < 3 * ROWS  # each of its two steps may read the table once
    written = Article.objects.using("pg").exclude(score_version=0).order_by("-pk")
    assert list(written.values_list("pk", "score_mirror", "score_version")) == [target[:3] for target in targets]

"""The UPDATE of many mirrored rows, on each database."""

import pytest
from django.db import connections, models
from django.test.utils import CaptureQueriesContext, isolate_apps

from dref_django.fields import DRefCounterField, DRefFlagField
from dref_django.fields.mirror.writer import ColumnWriter, Target

pytestmark = [pytest.mark.django_db(databases=["default", "pg"], transaction=True), pytest.mark.usefixtures("memory")]
TRUE = b"\xc3"


@pytest.fixture(params=[pytest.param("default", marks=pytest.mark.mysql), "pg"])
def tags(request, create_table):
    """Three rows with text keys, whose mirrored columns have the value 0 and the version 5."""
    with isolate_apps("tests.fields.shop"):

        class Tag(models.Model):  # noqa: DJ008
            slug = models.SlugField(primary_key=True)
            score = DRefCounterField(mirror=True, default=1)
            hot = DRefFlagField(mirror=True)

            class Meta:
                app_label = "shop"

    create_table(Tag, request.param)
    with connections[request.param].cursor() as cursor:
        cursor.executemany(
            "INSERT INTO shop_tag (slug, score_mirror, score_version, hot_mirror, hot_version) "
            "VALUES (%s, 0, 5, FALSE, 5)",
            [("a",), ("b",), ("it's",)],
        )
    return Tag.objects.using(request.param).order_by("slug")


def write(tags, name, *targets):
    """Returns the rows after the targets have been written to the columns of the field `name`."""
    columns = getattr(tags.model, name).field.columns
    ColumnWriter(columns).update(tags.db, targets)
    return list(tags.values_list("slug", *columns.names))


def test_writes_newer_values_and_no_older_ones(tags):
    targets = [Target("a", 70, 6), Target("b", 80, 4), Target("gone", 90, 9), Target("it's", 100, 7)]
    assert write(tags, "score", *targets) == [("a", 70, 6), ("b", 0, 5), ("it's", 100, 7)]


def test_writes_the_default_of_what_is_gone(tags):
    assert write(tags, "score", Target("b", None, 6))[1] == ("b", 1, 6)


def test_writes_flags(tags):
    assert write(tags, "hot", Target("b", TRUE, 6)) == [("a", 0, 5), ("b", 1, 6), ("it's", 0, 5)]


def test_writes_all_rows_in_one_statement(tags):
    with CaptureQueriesContext(connections[tags.db]) as queries:
        found = write(tags, "score", Target("a", 7, 6), Target("b", 8, 9))
    assert found == [("a", 7, 6), ("b", 8, 9), ("it's", 0, 5)]
    assert sum(" SET " in query["sql"] for query in queries) == 1

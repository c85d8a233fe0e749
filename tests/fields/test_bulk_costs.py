"""Work on many rows does not repeat for each value what it needs only once."""

import json
from unittest import mock

import pytest
from django.core import serializers
from django.db.transaction import atomic

from dref_django.core.codecs import Schema
from dref_django.fields import DRefField
from dref_django.fields.databases.ownership import Ownership
from dref_django.fields.lifecycle import commits
from dref_django.fields.registry import own_fields
from tests.fields.shop.models import Article

pytestmark = pytest.mark.django_db(transaction=True, available_apps=["dref_django", "tests.fields.shop"])
ROWS = 20


@pytest.fixture
def rows(memory):
    return Article.objects.bulk_create([Article(views=5, stock=6) for _ in range(ROWS)])


def counted(owner, name):
    return mock.patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


def test_bulk_create_queues_the_values_of_a_row_together(memory):
    with counted(commits, "at_commit") as queued:
        rows = Article.objects.bulk_create([Article(views=5, stock=6) for _ in range(ROWS)])
    assert queued.call_count == ROWS
    assert {(row.views.get(), row.stock.get()) for row in rows} == {(5, 6)}


def test_deletion_prepares_one_check_of_the_owner(rows):
    with counted(Ownership, "__init__") as checks, counted(commits, "at_commit") as queued, atomic():
        Article.objects.all().delete()
    assert (checks.call_count, queued.call_count) == (1, ROWS)
    assert {Article.views.at(row.pk).get() for row in rows} == {0}


def test_serializing_takes_each_value_once_and_reuses_its_schema(rows):
    serializers.serialize("json", rows[:1])
    with counted(DRefField, "value_from_object") as values, counted(Schema, "__init__") as schemas:
        dumped = json.loads(serializers.serialize("json", Article.objects.all()))
    assert (values.call_count, schemas.call_count) == (ROWS * len(own_fields(Article)), 0)
    assert {each["fields"]["views"] for each in dumped} == {5}

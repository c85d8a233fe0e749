"""django-clone copies only columns. A system check reports each ref field that it would reset, with the way out."""

import re

import pytest
from django.db import connection, models
from django.test.utils import isolate_apps
from model_clone import CloneMixin

from dref_django.fields import DRefCounterField
from dref_django.fields.checks import check_fields
from dref_django.testing import isolate


@pytest.fixture(autouse=True)
def _own_models(monkeypatch):
    with isolate(), isolate_apps("tests.ecosystem.twins", "django.contrib.admin") as isolated:
        monkeypatch.setattr("dref_django.fields.checks.apps", isolated)
        yield


def model(name, *bases, **attributes):
    return type(name, (*bases, models.Model), {"__module__": "tests.ecosystem.twins.models", **attributes})


def reported():
    return [each for each in check_fields() if each.id == "dref.E138"]


@pytest.mark.django_db
def test_method_of_the_hint_copies_the_values():
    product = model("Product", CloneMixin, stock=DRefCounterField(), views=DRefCounterField())
    product._clone_excluded_fields = ["views"]
    (error,) = reported()
    method = re.findall("`(.*)`", error.hint)[0]
    names = {"Product": product, "__name__": product.__module__}
    exec(f"class Fixed(Product):\n    class Meta: proxy = True\n    {method}", names)  # noqa: S102
    assert [each.obj for each in reported()] == [product]
    with connection.cursor() as cursor:
        cursor.execute(connection.schema_editor().table_sql(product)[0])
    original = names["Fixed"].objects.create(stock=7, views=3)
    clones = [original.make_clone(), original.make_clone(attrs={"stock": 1})]
    assert [(each.stock.get(), each.views.get()) for each in clones] == [(7, 0), (1, 0)]


@pytest.mark.parametrize(
    ("options", "is_reported"),
    [
        ({}, True),
        ({"_clone_fields": ["stock"]}, True),
        ({"_clone_fields": ["title"]}, False),
        ({"_clone_excluded_fields": ["title"]}, True),
        ({"_clone_excluded_fields": ["stock"]}, False),
        ({"stock": DRefCounterField(editable=False)}, False),
    ],
)
def test_only_a_field_that_would_be_copied_as_a_column_is_reported(options, is_reported):
    model("Product", CloneMixin, **{"title": models.TextField(), "stock": DRefCounterField(), **options})
    assert bool(reported()) is is_reported


@pytest.mark.parametrize(
    ("options", "names"),
    [
        ({}, []),
        ({"_clone_m2o_or_o2m_fields": ["line_set"]}, ["Line"]),
        ({"_clone_m2m_fields": ["tags"]}, ["Tag"]),
        ({"_clone_linked_m2m_fields": ["tags"]}, []),
        ({"_clone_o2o_fields": ["receipt"]}, ["Receipt"]),
    ],
)
def test_related_model_whose_rows_are_cloned_is_reported(options, names):
    order = model("Order", CloneMixin, tags=models.ManyToManyField(model("Tag", uses=DRefCounterField())), **options)
    model("Line", order=models.ForeignKey(order, models.CASCADE), left=DRefCounterField())
    model("Receipt", order=models.OneToOneField(order, models.CASCADE), prints=DRefCounterField())
    assert [each.obj.__name__ for each in reported()] == names

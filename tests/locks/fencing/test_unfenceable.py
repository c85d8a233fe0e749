"""A filter or a table that a fence cannot guard raises, or fails a check."""

import pytest
from django.db import connection
from django.db.models import Exists, F, OuterRef, Window
from django.db.models.functions import RowNumber
from django.test.utils import isolate_apps

from dref_django import FencedModel, fence
from tests.app.models import Order

pytestmark = pytest.mark.django_db(databases=["default", "pg"])

WRITES = {"update": lambda rows: rows.update(state="done"), "delete": lambda rows: rows.delete()[0]}


@pytest.fixture
def orders(alias):
    rows = Order.objects.using(alias)
    rows.bulk_create(Order(name=name) for name in "abcd")
    return rows


def ranked(rows):
    return rows.annotate(place=Window(RowNumber(), order_by=F("name").desc()))


def first_two(rows):
    return rows.filter(pk__in=rows.order_by("fence_token", "name").values("pk")[:2])


def assert_refused(write, rows, cause):
    with fence(5), pytest.raises(ValueError, match=f"because it uses {cause}"):
        write(rows)
    assert list(Order.objects.using(rows.db).values_list("state", "fence_token")) == [("new", 0)] * 4


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
class TestFilters:
    def test_window_raises(self, orders, write):
        assert_refused(write, ranked(orders).filter(place__gt=2), "a window")

    def test_keys_of_a_window_are_written(self, orders, write):
        keys = list(ranked(orders).filter(place__gt=2).values_list("pk", flat=True))
        with fence(5):
            assert write(orders.filter(pk__in=keys)) == 2

    def test_token_raises(self, orders, write):
        assert_refused(write, orders.filter(fence_token=0), "fence_token")

    @pytest.mark.not_mysql("it has no sliced subqueries")
    def test_slice_that_chooses_other_rows_raises(self, orders, write):
        assert_refused(write, first_two(orders), "a slice")

    @pytest.mark.not_mysql("it has no sliced subqueries")
    def test_slice_that_chooses_the_same_rows_is_written(self, orders, write):
        with fence(5):
            assert write(orders.filter(pk__in=orders.order_by("name").values("pk")[:2])) == 2

    @pytest.mark.not_mysql("an UPDATE can't read its own table in a subquery", server="mysql")
    def test_exists_is_written(self, orders, write):
        with fence(5):
            assert write(orders.filter(Exists(orders.filter(pk=OuterRef("pk"), name="a")))) == 1


@pytest.mark.only_mysql
@pytest.mark.django_db(transaction=True)
@isolate_apps("tests.app")
@pytest.mark.parametrize("engine", ["MyISAM", "MEMORY"])
def test_table_without_transactions_is_an_error_until_the_hint_is_followed(engine):
    class Ledger(FencedModel):
        class Meta:
            app_label = "app"

    assert Ledger.check(databases=["default"]) == []  # before `migrate`
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE TABLE app_ledger (id bigint PRIMARY KEY, fence_token bigint) ENGINE={engine}")
        try:
            (error,) = Ledger.check(databases=["default"])
            assert error.id == "dref.E051"
            cursor.execute(error.hint.split("`")[1])
            assert Ledger.check(databases=["default"]) == []
        finally:
            cursor.execute("DROP TABLE app_ledger")

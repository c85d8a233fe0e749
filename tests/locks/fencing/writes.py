"""The ways to write a fenced row, and the row that they write."""

import itertools

import pytest
from asgiref.sync import async_to_sync
from django.db import connections
from django.db.models import Count, Exists, F, OuterRef, Subquery

from .models import KINDS, Shop

OLDER, FORMER, NEWER = 10, 20, 30
KEY = 7
INSIDE = {"state": "new", "shop_id": 1}
"""A row with these values matches the filters of all writes, and one with `OUTSIDE` matches none."""
OUTSIDE = {"state": "paid", "shop_id": 2}
STALE = {"note": "stale"}


class Subject:
    """What the writes use: querysets of one kind of model, and an instance of the row `KEY` with unsaved changes."""

    def __init__(self, kind, alias, token):
        self.model = KINDS[kind]
        self.alias = alias
        self.token = token
        self.rows = self.model.objects.using(alias)
        self.new = self.rows.filter(state="new")
        self.joined = self.rows.filter(shop__name="a")
        self.shops = Shop.objects.using(alias).filter(name="a")
        self.row = self.model(id=KEY, fence_token=token, **INSIDE, **STALE)
        self.row.extra = "stale"
        self.row._state.adding = False
        self.row._state.db = alias
        for link in self.model._meta.concrete_model._meta.parents.values():
            setattr(self.row, link.attname, KEY)

    def related(self, shop):
        return getattr(Shop.objects.using(self.alias).get(pk=shop), f"{self.model._meta.model_name}_set")

    def reset(self, values):
        """Leaves two shops, and one row with these values, or none."""
        concrete = self.model._meta.concrete_model
        empty(self.alias, [concrete, *concrete._meta.parents])
        Shop.objects.using(self.alias).bulk_create([Shop(1, "a"), Shop(2, "b")], ignore_conflicts=True)
        if values:
            self.rows.create(id=KEY, fence_token=self.token, **values)

    def add_rows(self, count):
        """Adds rows that match every filter, after `KEY`. SQL doubles them, which is much quicker than Django."""
        self.rows.bulk_create([self.model(id=KEY + 1, fence_token=OLDER, **INSIDE)])
        table = self.model._meta.db_table
        others = ", ".join(field.column for field in self.model._meta.concrete_fields if field.name != "id")
        copy = f"INSERT INTO {table} (id, {others}) SELECT id + %s, {others} FROM {table} WHERE id BETWEEN %s AND %s"  # noqa: S608
        added = 1
        while added < count:
            more = min(added, count - added)
            with connections[self.alias].cursor() as cursor:
                cursor.execute(copy, [added, KEY + 1, KEY + more])
            added += more


def empty(alias, tables):
    with connections[alias].cursor() as cursor:
        for model in tables:
            cursor.execute(f"DELETE FROM {model._meta.db_table}")  # noqa: S608


MAIN_WRITES = {
    "save": lambda it: it.row.save(),
    "save of some fields": lambda it: it.row.save(update_fields=["note"]),
    "delete": lambda it: it.row.delete(),
    "update": lambda it: it.new.update(**STALE),
    "update with a join": lambda it: it.joined.update(**STALE),
    "delete of a queryset": lambda it: it.new.delete(),
    "delete with a join": lambda it: it.joined.delete(),
    "bulk_update": lambda it: it.rows.bulk_update([it.row], ["note"]),
}
FURTHER_WRITES = {
    "save with force_update": lambda it: it.row.save(force_update=True),
    "bulk_update with the token": lambda it: it.rows.bulk_update([it.row], ["note", "fence_token"]),
    "update of the state": lambda it: it.new.update(state="stale"),
    "update with F()": lambda it: it.new.update(note=F("state")),
    "update with a subquery": lambda it: it.rows.filter(shop__in=it.shops).update(**STALE),
    "update with Exists": lambda it: it.rows.filter(Exists(it.shops.filter(pk=OuterRef("shop")))).update(**STALE),
    "update with exclude": lambda it: it.rows.exclude(shop__name="b").update(**STALE),
    "update with an annotation": lambda it: it.joined.annotate(n=Subquery(it.shops.values("name"))).update(note=F("n")),
    "update with an aggregate": lambda it: it.new.annotate(n=Count("shop__name")).filter(n=1).update(**STALE),
    "update of distinct, ordered rows": lambda it: it.joined.distinct().order_by("shop__name").update(**STALE),
    "update of a | b": lambda it: (it.new | it.joined).update(**STALE),
    "update by an ordered slice": lambda it: it.rows.filter(pk__in=it.joined.order_by("pk")[:5]).update(**STALE),
    "update_or_create": lambda it: it.rows.update_or_create(STALE, id=KEY, **INSIDE),
    "delete by a subquery of its table": lambda it: it.rows.filter(pk__in=it.new.values("pk")).delete(),
    "add": lambda it: it.related(2).add(it.row),
    "add one by one": lambda it: it.related(2).add(it.row, bulk=False),
    "remove": lambda it: it.related(1).remove(it.row),
    "clear": lambda it: it.related(1).clear(),
    "clear one by one": lambda it: it.related(1).clear(bulk=False),
    "set": lambda it: it.related(1).set([]),
    "SET_NULL": lambda it: it.shops.delete(),
    "asave": lambda it: async_to_sync(it.row.asave)(),
    "adelete": lambda it: async_to_sync(it.row.adelete)(),
    "aupdate": lambda it: async_to_sync(it.joined.aupdate)(**STALE),
    "adelete of a queryset": lambda it: async_to_sync(it.joined.adelete)(),
    "abulk_update": lambda it: async_to_sync(it.rows.abulk_update)([it.row], ["note"]),
    "aupdate_or_create": lambda it: async_to_sync(it.rows.aupdate_or_create)(STALE, id=KEY, **INSIDE),
    "aclear": lambda it: async_to_sync(it.related(1).aclear)(),
}
"""These build on the main writes, so one kind of model is enough."""
WRITES_OF_A_CHILD = {
    "save of its own field": lambda it: it.row.save(update_fields=["extra"]),
    "update of its own field": lambda it: it.new.update(extra="stale"),
    "bulk_update with the parent's token": lambda it: it.rows.bulk_update([it.row], ["extra", "fence_token"]),
}
WRITES_OF_A_FOREIGN_KEY = {
    "update of owner": lambda it: it.new.update(owner=2),
    "update of owner_id": lambda it: it.new.update(owner_id=2),
}
WRITES = MAIN_WRITES | FURTHER_WRITES | WRITES_OF_A_CHILD | WRITES_OF_A_FOREIGN_KEY

PAIRS = [
    *itertools.product(KINDS, MAIN_WRITES),
    *itertools.product(["plain"], FURTHER_WRITES),
    *itertools.product(["child"], WRITES_OF_A_CHILD),
    *itertools.product(["child that inherits only a foreign key"], WRITES_OF_A_FOREIGN_KEY),
]
PAIRS.remove(("child with its own key", "bulk_update"))  # Django itself can't


def marks_of(write):
    if write == "update by an ordered slice":
        return [pytest.mark.not_mysql("MySQL has no LIMIT in such a subquery")]
    return []

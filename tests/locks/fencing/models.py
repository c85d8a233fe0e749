"""The fenced models. Each of the `KINDS` has a shop, a state and a note."""

import uuid

from django.db import models
from django.test.utils import isolate_apps

from dref_django import FencedModel
from dref_django.locks.fenced_models import FencedManager


class NewOnly(FencedManager):
    def get_queryset(self):
        return super().get_queryset().filter(state="new")


class ReturnsNothing(models.Model):
    class Meta:
        abstract = True

    def delete(self, *args, **kwargs):
        super().delete(*args, **kwargs)


def declare(name, /, *bases, options=(), **fields):
    meta = type("Meta", (), {"app_label": "app", **dict(options)})
    return type(f"Swept{name}", bases, {"__module__": __name__, "Meta": meta, **fields})


def columns(on_delete=models.DO_NOTHING):
    return {
        "shop": models.ForeignKey(Shop, on_delete, null=True),
        "state": models.CharField(max_length=9),
        "note": models.CharField(max_length=9, default=""),
    }


with isolate_apps("tests.app"):
    Shop = declare("Shop", models.Model, name=models.CharField(max_length=9))
    Place = declare("Place", models.Model, **columns())
    Noted = declare("Noted", models.Model, note=columns()["note"])
    Owned = declare("Owned", models.Model, owner=models.ForeignKey(Shop, models.DO_NOTHING, null=True))
    Parent = declare("Parent", FencedModel, **columns())
    KINDS = {
        "plain": declare("Plain", FencedModel, **columns(models.SET_NULL)),  # Django deletes it in one statement
        "parent": Parent,  # Django first selects the rows to delete, because they may have children
        "child": declare("Child", Parent, extra=models.CharField(max_length=9, default="")),
        "child with its own key": declare("Keyed", Parent, code=models.IntegerField(primary_key=True, default=99)),
        "child of an unfenced model": declare("Depot", Place, FencedModel, objects=FencedManager()),
        "child that inherits only the note": declare(
            "Memo", Noted, FencedModel, objects=FencedManager(), shop=columns()["shop"], state=columns()["state"]
        ),
        "child that inherits only a foreign key": declare(
            "Stall", Owned, FencedModel, objects=FencedManager(), **columns()
        ),
        "proxy": declare("Proxy", Parent, options={"proxy": True}),
        "composite": declare(
            "Composite",
            FencedModel,
            pk=models.CompositePrimaryKey("id", "part"),
            id=models.IntegerField(),
            part=models.IntegerField(default=1),
            **columns(),
        ),
        "composite with a foreign key": declare(
            "Line",
            FencedModel,
            pk=models.CompositePrimaryKey("seller_id", "id"),
            id=models.IntegerField(),
            seller=models.ForeignKey(Shop, models.DO_NOTHING, default=2, related_name="+"),
            **columns(),
        ),
        "hidden": declare(
            "Hidden",
            FencedModel,
            options={"base_manager_name": "visible"},
            objects=FencedManager(),
            visible=NewOnly(),
            **columns(),
        ),
    }
    Coded = declare("Coded", FencedModel, id=models.UUIDField(primary_key=True, default=uuid.uuid4))
    CodedChild = declare("CodedChild", Coded, note=columns()["note"])
    CodedGrandchild = declare("CodedGrandchild", CodedChild)
    KeyedChild = declare("KeyedChild", KINDS["child with its own key"])
    Tidy = declare("Tidy", FencedModel, ReturnsNothing)

TABLES = [
    *(Shop, Place, Noted, Owned, Coded, CodedChild, CodedGrandchild, Tidy),
    *(model for model in KINDS.values() if not model._meta.proxy),
    KeyedChild,
]
"""The concrete models, each after those that it refers to."""

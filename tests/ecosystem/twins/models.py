"""Two models for each kind of field. Their field `value` is a column in one, and a ref field in the other."""

import json
from datetime import date
from decimal import Decimal

from django.db import models

from dref_django.fields import DRefCounterField, DRefField, DRefFlagField
from tests.ecosystem.twins.kinds import FIELDS

LETTERS = [("a", "Alpha"), ("b", "Beta")]
LEVELS = [(0, "Low"), (1, "High")]
DAY = date(2030, 1, 2)
PRICE = Decimal("1.50")

CASES = {}
"""By name: the model with a column, the model with a ref field, and a value."""


def add(kind, values, column_class, ref_class=DRefField, *, nullable=None, column_options=None, **options):
    """`nullable` is the type of a field that may also hold None."""
    column = column_class(null=nullable is not None, **options, **(column_options or {}))
    ref = ref_class(**options) if nullable is None else ref_class(type=nullable | None, **options)
    name = kind.title().replace(" ", "")
    twins = [
        type(name + suffix, (models.Model,), {"__module__": __name__, "value": field})
        for suffix, field in (("Column", column), ("Ref", ref))
    ]
    CASES.update({f"{kind} {json.dumps(value, default=str)}": (*twins, value) for value in values})


add("counter", [0, 7], models.BigIntegerField, DRefCounterField, default=3)
add("flag", [False, True], models.BooleanField, DRefFlagField, default=False)
add("text", ["", "a", "0"], models.CharField, default="b", blank=True)
add("optional text", [None, "", "a"], models.CharField, nullable=str, default=None, blank=True)
add("number", [0, 7], models.IntegerField, default=3)
add("optional number", [None, 0], models.IntegerField, nullable=int, default=None, blank=True)
add("optional boolean", [None, False], models.BooleanField, nullable=bool, default=None, blank=True)
add("choice", ["a"], models.CharField, default="b", choices=LETTERS)
add("blank choice", [""], models.CharField, default="b", choices=LETTERS, blank=True)
add("listed choice", [""], models.CharField, default="b", choices=[("", "Not set"), *LETTERS], blank=True)
add("optional choice", [None, "a"], models.CharField, nullable=str, default=None, choices=LETTERS, blank=True)
add("number choice", [0], models.IntegerField, default=1, choices=LEVELS)
add("optional number choice", [None, 0], models.IntegerField, nullable=int, default=None, choices=LEVELS, blank=True)
add("list", [[], ["a"]], models.JSONField, default=list, blank=True)
add("dict", [{}, {"a": 1}], models.JSONField, default=dict, blank=True)
add("date", [DAY], models.DateField, default=date.min)
add("decimal", [PRICE], models.DecimalField, default=Decimal(0), column_options={"max_digits": 5, "decimal_places": 2})

Kinds = type("Kinds", (models.Model,), {"__module__": __name__} | {name: field for name, (field, _) in FIELDS.items()})
"""One model with a ref field of every type. It has no twin."""

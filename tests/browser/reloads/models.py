"""What the page of `test_reloads.py` shows: a ref of each built-in type, a row, flags and a series."""

import enum
import os
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

from django.db import models

from dref_django import Counter, DRef, DRefField, Flag, Series, track


class Level(enum.Enum):
    NONE = 0
    BACK_ORDER = 1


@dataclass
class Invoice:
    due: Decimal


# For each type: an ordinary value, and the one that is zero or empty, which is also the default.
VALUES = {
    "bool": (True, False),
    "int": (-(2**60), 0),
    "float": (1234.5, 0.0),
    "decimal": (Decimal("1234.50"), Decimal("0.00")),
    "str": ("<b>Grüße</b>", ""),
    "bytes": (b"\xff", b""),
    "date": (date(2031, 3, 9), date(1970, 1, 1)),
    "datetime": (datetime(2031, 7, 9, 15, 4, tzinfo=UTC), datetime(1970, 1, 1, tzinfo=UTC)),
    "time": (time(15, 4), time(0, 0)),
    "duration": (timedelta(days=1, seconds=5), timedelta(0)),
    "uuid": (UUID(int=7), UUID(int=0)),
    "list": ([0, None], []),
    "tuple": (("a", 1), ()),
    "set": ({2, 1}, set()),
    "frozenset": (frozenset("ab"), frozenset()),
    "dict": ({"a": ""}, {}),
    "enum": (Level.BACK_ORDER, Level.NONE),
    "record": (Invoice(Decimal("9.90")), Invoice(Decimal("0.00"))),
}
refs = {kind: DRef(f"a.{kind}", zero, type=type(zero) | None) for kind, (_, zero) in VALUES.items()}
COLUMNS = ["bool", "float", "decimal", "str", "datetime", "duration", "dict"]


class Row(models.Model):  # noqa: DJ008
    of_bool = models.BooleanField(null=True)
    of_float = models.FloatField(null=True)
    of_decimal = models.DecimalField(max_digits=8, decimal_places=2, null=True)
    of_str = models.TextField(null=True)  # noqa: DJ001
    of_datetime = models.DateTimeField(null=True)
    of_duration = models.DurationField(null=True)
    of_dict = models.JSONField(null=True)
    fee = DRefField(type=Decimal | None, default=Decimal("0.00"))


rows_changed = track(Row, live=[f"of_{kind}" for kind in COLUMNS])
step = Counter("step")
untyped = DRef("untyped", None)
unset = DRef("unset", os.environ.get("SITE_DEPLOY", ""))
beta = Flag("beta")
sales = Series("sales")

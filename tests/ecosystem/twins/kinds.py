"""Values of every type that a ref can hold, and the ref fields for them."""

import math
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from uuid import UUID

from dref_django.fields import DRefCounterField, DRefField, DRefFlagField
from tests.inputs.shop import Carrier, Contact, Location, Priority, Sale

DAY = date(2030, 1, 2)
MOMENT = datetime(2030, 1, 2, 3, 4, 5, 678901, tzinfo=UTC)
TEXTS = ["", "a", " a ", "a\nb", "a\r\nb", "5", "True", "null", "[urgent] call", "{'a': 1}", '["a"]', "<é&>"]

BUILT_IN = {
    bool: [True, False],
    int: [0, 1000, -(2**63)],
    float: [0.0, 1.5, 1000.0, 1e-20, math.inf],
    str: TEXTS,
    bytes: [b"", b"\xff\x00a"],
    Decimal: [Decimal("0.00"), Decimal("1.50"), Decimal("1234567890.12345678901")],
    date: [DAY],
    time: [time(0), time(3, 4, 5, 678901)],
    datetime: [MOMENT, MOMENT.replace(tzinfo=None), MOMENT.astimezone(timezone(timedelta(hours=2)))],
    timedelta: [timedelta(0), timedelta(days=-1, microseconds=5)],
    UUID: [UUID(int=5)],
    list: [[], ["a", 1, 1.5, True, None], ["it's"], [DAY]],
    dict: [{}, {"theme": "dark", "sizes": [1, 2], "on": True}, {1: "a"}, {"price": Decimal("1.50")}],
    tuple: [(), (1, "a")],
    set: [set(), {1, 2}],
    frozenset: [frozenset({1})],
}
"""The types that a field without `type=` can hold, too."""
DECLARED = {
    bool | None: [None, True, False],
    int | None: [None, 0],
    str | None: [None, "", "a", "null"],
    int | str: [5, "5", "a"],
    list[str]: [[], ["a", "b"], [" a", ""]],
    list[date]: [[DAY]],
    dict[str, int]: [{}, {"a": 1}],
    tuple[int, str]: [(1, "a")],
    set[Carrier]: [set(), {Carrier.UPS}],
    Carrier: [Carrier.UPS],
    Priority: [Priority.HIGH],
    Sale: [Sale(Decimal("1.50"), DAY)],
    Location: [Location(1.5)],
    Contact: [{"mail": "a"}],
}

FIELDS = {}
"""By name: a ref field, and its values."""
LABELS = {}


def add(label, field, values):
    name = f"value{len(FIELDS)}"
    FIELDS[name] = (field, values)
    LABELS[name] = label


for kind, examples in (BUILT_IN | DECLARED).items():
    title = kind.__name__ if isinstance(kind, type) else str(kind)
    add(f"type={title}", DRefField(type=kind, default=examples[0], blank=True), examples)
for kind, examples in BUILT_IN.items():
    add(f"default of {kind.__name__}", DRefField(default=examples[0], blank=True), examples)
    add(f"untyped {kind.__name__}", DRefField(default=None, blank=True), examples)
add("untyped None", DRefField(default=dict, blank=True), [None])
add("no default", DRefField(), [True, False, 0, "a", {"a": 1}])
add("counter", DRefCounterField(), BUILT_IN[int])
add("flag", DRefFlagField(), BUILT_IN[bool])
add("choice", DRefField(default="a", choices=[("a", "Alpha"), ("b", "Beta")]), ["a", "b"])
add("number choice", DRefField(default=0, choices=[(0, "Low"), (1, "High")]), [0, 1])

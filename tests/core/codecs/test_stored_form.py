"""What the bytes look like: a stable order, numbers, codecs of others."""

import math
from datetime import date, datetime, timedelta
from typing import Any, Literal
from zoneinfo import ZoneInfo

import msgpack
import msgspec
import pytest

from dref_django.exceptions import InvalidValue
from tests.core.codecs.shapes import JSON, Album, Colour, Level, Options, Planet, Point, Rights, encoded, schema

BERLIN = ZoneInfo("Europe/Berlin")
STORED: list[tuple[Any, Any, str]] = [
    (Colour, Colour.RED, '"red"'),
    (Level, Level.HIGH, "2"),
    (Planet, Planet.MARS, '"MARS"'),
    (list[Rights], [Rights.READ | Rights.WRITE], "[3]"),
    (Literal[Colour.RED, 5], Colour.RED, '"red"'),
    (Point, Point(3), '{"x":3,"y":0}'),
    (Options, {"verbose": True}, '{"verbose":true}'),
    (tuple[int, str], (1, "a"), '[1,"a"]'),
    (frozenset[date], frozenset({date(2024, 1, 2), date(2023, 1, 2)}), '["2023-01-02","2024-01-02"]'),
    (dict[date, int], {date(2024, 1, 2): 1}, '{"2024-01-02":1}'),
    (dict[int, str], {5: "a"}, '[[5,"a"]]'),
    (dict[Point, bytes], {Point(1): b"x"}, '[[{"x":1,"y":0},"eA=="]]'),
    (datetime, datetime(2024, 7, 2, 3, 4, tzinfo=BERLIN), '"2024-07-02T03:04:00+02:00[Europe/Berlin]"'),
    (timedelta, timedelta(seconds=-90.5), '"-PT90.5S"'),
    (list[float], [1], "[1.0]"),
]


@pytest.mark.parametrize(("type_", "value", "text"), STORED, ids=range(len(STORED)))
def test_a_typed_value_is_stored_as_documented(type_: Any, value: Any, text: str) -> None:
    made = schema(type_, JSON)
    data = made.encode(value)
    assert (str(data) if type(data) is int else encoded(made, value).decode()) == text
    assert made.decode(data) == value


def test_sets_inside_a_struct_are_stored_in_a_stable_order() -> None:
    words = [f"word-{number}" for number in range(30)]
    backwards = words[::-1]
    made = schema(Album)
    assert made.encode(Album("x", labels=set(words))) == made.encode(Album("x", labels=set(backwards)))
    plain = msgpack.unpackb(encoded(made, Album("x", labels=set(words))), strict_map_key=False)
    assert plain["labels"] == sorted(words)


def test_the_items_of_a_typed_set_stand_in_the_order_of_their_encoded_bytes() -> None:
    assert msgpack.unpackb(encoded(schema(set[float]), {10.0, 2.0})) == [2.0, 10.0]
    assert encoded(schema(set[float], JSON), {10.0, 2.0}) == b"[10.0,2.0]"


def test_a_struct_without_sets_keeps_the_order_of_its_dicts() -> None:
    made = schema(Ordered)
    assert list(made.decode(made.encode(Ordered({"b": 1, "a": 2}))).entries) == ["b", "a"]


class Ordered(msgspec.Struct):
    entries: dict[str, int]


def test_an_int_in_a_float_field_comes_back_as_the_equal_float() -> None:
    found = schema(float).decode(schema(float).encode(5))
    assert type(found) is float
    assert found == 5.0


def test_nan_is_kept_by_msgpack_and_refused_by_json() -> None:
    assert math.isnan(schema(float).decode(schema(float).encode(math.nan)))
    with pytest.raises(InvalidValue, match=r"^feature-flags\[0\]: JSON has no nan"):
        schema(list[float], JSON).encode([math.nan])


class Minimal:
    """A third party's codec, with what JSON has and no refusals of its own kind."""

    name = "minimal"

    def encode(self, value: object) -> bytes:
        return repr(value).encode()

    def decode(self, data: bytes) -> object:
        return {"None": None, "'2024-01-02'": "2024-01-02"}[data.decode()]


class Failing(Minimal):
    def encode(self, value: object) -> bytes:
        raise KeyError("no room")


def test_a_third_party_codec_gets_plain_values_and_its_errors_carry_the_ref() -> None:
    made = schema(date | None, Minimal())
    assert made.encode(date(2024, 1, 2)) == b"'2024-01-02'"
    assert made.decode(b"'2024-01-02'") == date(2024, 1, 2)
    with pytest.raises(InvalidValue, match=r"^feature-flags: codec minimal cannot read the stored value"):
        made.decode(b"damaged")
    with pytest.raises(InvalidValue, match=r"^feature-flags: codec minimal cannot store None: 'no room'"):
        schema(None, Failing()).encode(None)

"""A `frozendict` is stored like a dict, and a `type` alias like the type that it stands for."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal, NewType, TypedDict

import pytest

from dref_django import DRef, InvalidValue, Log
from dref_django.core.codecs import get_codec, immutable
from dref_django.fields import DRefField
from dref_django.inputs.reader import read_text
from dref_django.live.protocol.json_view import view_of
from dref_django.refs.internal import value_type_of
from tests.core.codecs.shapes import schema

type Theme = Literal["light", "dark"]
type Json = dict[str, Json] | list[Json] | str | int | None
type Node = int | Branch


@dataclass
class Branch:
    nodes: list[Node]


class Size(TypedDict):
    width: int


@pytest.fixture(params=["msgpack", "json"])
def codec(request):
    return get_codec(request.param)


class TestFrozendict:
    @pytest.mark.parametrize("type_", [None, dict, dict[str, int], dict[str, int] | None, Size])
    def test_is_stored_and_read_as_a_dict(self, type_, codec):
        made = schema(type_, codec)
        data = made.encode(frozendict(width=1))
        assert data == made.encode({"width": 1})
        assert repr(made.decode(data)) == "{'width': 1}"

    @pytest.mark.parametrize(
        ("type_", "value"),
        [
            (frozendict, frozendict(a=[1])),
            (frozendict[int, Decimal], frozendict({1: Decimal("1.50")})),
            (list[frozendict[str, int]], [frozendict(a=1)]),
            (set[frozendict[str, int]], {frozendict(a=1)}),
            (set[Any], {frozendict(a=frozendict(b=1))}),
            (dict[frozendict[str, int], str], {frozendict(a=1): "x"}),
        ],
    )
    def test_comes_back_frozen_if_the_type_says_so(self, type_, value, codec):
        made = schema(type_, codec)
        assert repr(made.decode(made.encode(value))) == repr(value)

    def test_its_items_are_checked(self, codec):
        with pytest.raises(InvalidValue, match=r"\.a: expected int"):
            schema(frozendict[str, int], codec).encode(frozendict(a="1"))
        with pytest.raises(InvalidValue, match=r"\.a: cannot store"):
            schema(None, codec).encode(frozendict(a=object()))

    @pytest.mark.parametrize("value", [{frozendict(a=1)}, {frozendict(a=1): 2}, {(frozendict(a=1),): 2}])
    def test_is_rejected_where_a_dict_could_not_be_read(self, value):
        with pytest.raises(InvalidValue, match="in a set or as a key"):
            schema(None, get_codec("msgpack")).encode(value)

    def test_is_shared_only_if_its_items_are_immutable(self):
        assert immutable(frozendict(a=(1,)))
        assert not immutable(frozendict(a=[1]))

    def test_as_a_default_gives_the_ref_its_type(self, dref_isolated):
        prices = DRef("prices", default=frozendict(tea=2))
        prices.update(lambda now: now | {"coffee": 3})
        assert repr(prices.get()) == repr(frozendict(tea=2, coffee=3))

    def test_can_be_typed_and_shown(self):
        value = read_text("prices", frozendict[str, Decimal], '{"tea": 2.5}')
        assert repr(value) == repr(frozendict(tea=Decimal("2.5")))
        assert view_of(value) == {"tea": "2.5"}


class TestAlias:
    @pytest.mark.parametrize(
        ("written", "plain"),
        [
            (Theme, Literal["light", "dark"]),
            (Theme | None, Literal["light", "dark"] | None),
            (NewType("Open", bool), bool),
            (Annotated[int, "pieces"], int),
        ],
    )
    def test_ref_and_field_have_the_type_that_it_stands_for(self, written, plain):
        assert value_type_of(DRef("theme", type=written)) == plain
        assert DRefField(type=written).value_type == plain

    def test_may_refer_to_itself_through_a_record(self, codec):
        made = schema(Node, codec)
        tree = Branch([1, Branch([2])])
        assert made.decode(made.encode(tree)) == tree

    def test_that_refers_to_itself_otherwise_gets_advice(self, dref_isolated):
        with pytest.raises(InvalidValue, match="an alias refers to itself"):
            DRef("document", type=Json).set({})
        with pytest.raises(InvalidValue, match="an alias refers to itself"):
            Log("documents", type=Json).append({})

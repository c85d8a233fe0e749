"""`migrate` stops if a renamed field of a dataclass or similar type would make a stored value read as its default."""

import pytest

from tests.fields.databases.deploys import FIRST, START, deploy, silenced

pytestmark = pytest.mark.trial

REFS = """
from dataclasses import dataclass, replace
from typing import NamedTuple, NotRequired, TypedDict
import msgspec
from dref_django import DRef
"""


def with_refs(site, declarations, program, **settings):
    (site.folder / "shop/refs.py").write_text(REFS + declarations)
    site.run(START + "from shop.refs import *\n" + program, **settings)


def terms(*names):
    fields = "; ".join(f"{name}: int = 0" for name in names)
    return f"@dataclass\nclass Terms: {fields}\nterms = DRef('terms', default=Terms())"


def test_field_is_renamed_in_three_steps(site):
    with_refs(site, terms("fee"), "passes(), terms.set(Terms(7))")
    with_refs(site, terms("shipping"), """stops("the ref 'terms'", "lost the field fee", "got shipping")""")
    with_refs(site, terms("fee", "shipping"), "passes(), terms.update(lambda old: replace(old, shipping=old.fee))")
    with_refs(site, terms("shipping"), "passes(); assert terms.get().shipping == 7")


def test_unrelated_fields_need_the_check_silenced_and_can_be_rolled_back(site):
    with_refs(site, terms("tax"), "passes()")
    with_refs(site, terms("fee"), "passes(), terms.set(Terms(7))")
    with_refs(site, "", "passes()")  # the record outlasts a run that does not declare the ref
    with_refs(site, terms("days"), 'stops("dref.E137")')
    with_refs(site, terms("days"), 'succeeds("migrate")', **silenced("E137"))
    with_refs(site, terms("fee"), "passes(); assert terms.get().fee == 7")


@pytest.mark.parametrize(
    "record",
    [
        "class Line(NamedTuple): {}: int = 0",
        "class Line(TypedDict): {}: NotRequired[int]",
        "class Line(msgspec.Struct): {}: int = 0",
    ],
)
def test_nested_record_of_each_kind(site, record):
    rest = """
@dataclass
class Cart:
    lines: dict[str, list[Line | None]]
    parent: Cart | None = None
cart = DRef("cart", type=Cart)
"""
    with_refs(site, record.format("fee") + rest, "passes(), cart.set(Cart({'a': [Line(fee=7)]}))")
    with_refs(site, record.format("cost") + rest, 'stops("lost the field fee")')


def test_type_of_a_ref_field_whose_model_is_renamed_too(site):
    field = "terms = DRefField(type=__import__('dataclasses').make_dataclass('Terms', [({!r}, int, 0)]))"
    deploy(site, field.format("fee"), FIRST + ".terms.set(Order.terms.field.value_type(7))")
    site.migration("shop.0002", "shop.0001_initial", 'RenameModel("Order", "Sale")')
    deploy(site, field.format("cost"), 'refused("migrate", "shop.Sale.terms", "lost the field fee")', "Sale")

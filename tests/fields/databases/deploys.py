"""Deploys one version of a model after another to a `ModelSite`."""

import textwrap

import pytest

from tests.fields.conversions.conversion_steps import TOOLS

START = textwrap.dedent(TOOLS) + textwrap.dedent("""
    def values(name="stock"):
        return [getattr(row, name).get() for row in Order.objects.order_by("pk")]
    def stops(*words):
        refused("migrate", *words)
        assert "FAILED" in (said := manage("dref doctor")) and all(word in said for word in words), said
    def passes():
        succeeds("migrate")
        said = manage("dref doctor")
        assert not any(f"dref.E{number}" in said for number in (126, 127, 136, 137)), said
""")
FIRST = 'succeeds("makemigrations shop"), succeeds("migrate"), Order.objects.create()'


on_each_database = pytest.mark.parametrize("site", ["default", "postgres"], indirect=True)


def deploy(site, fields, program, model="Order", **settings):
    site.models(f"class {model}(models.Model):\n    {fields}\nOrder = {model}")
    return site.run(START + "from shop.models import Order\n" + program, **settings)


def silenced(check):
    return {"SILENCED_SYSTEM_CHECKS": ["dref.E023", f"dref.{check}"]}

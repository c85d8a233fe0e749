"""Refs in Django's Jinja2 backend."""

from django.template.backends.jinja2 import Jinja2

from dref_django import Counter, DRef
from dref_django.testing import isolate


def test_ref_is_printed_as_its_escaped_value():
    engine = Jinja2({"NAME": "jinja2", "DIRS": [], "APP_DIRS": False, "OPTIONS": {}})
    with isolate():
        context = {"opened": Counter("opened"), "banner": DRef("banner", "<b>"), "unset": DRef("unset")}
        context["opened"].set(7)
        assert engine.from_string("{{ opened }} {{ banner }} [{{ unset }}]").render(context) == "7 &lt;b&gt; []"

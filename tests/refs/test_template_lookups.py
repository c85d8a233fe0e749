"""Templates that ask a ref for its value work beside those that use the bare ref."""

from dataclasses import dataclass

import pytest
from django.template import Context, Engine
from django.utils.html import strip_tags

from dref_django import Counter, DRef, Flag
from tests.fields.shop.models import Article

pytestmark = pytest.mark.usefixtures("dref_isolated")

ENGINE = Engine(
    builtins=["dref_django.templatetags.dref", "django.templatetags.i18n"],
    loaders=[("django.template.loaders.locmem.Loader", {"part": "{% dref v %} {{ v.value }} {{ v }}"})],
)


@dataclass
class Offer:
    name: str = "spring"
    value: int = 15


def rendered(source):
    context = {
        "visits": Counter("n", 5),
        "other": Counter("m", 5),
        "flag": Flag("f", True),
        "off": Flag("g"),
        "motto": DRef("motto", "<b>"),
        "offer": DRef("offer", Offer()),
        "prefs": DRef("prefs", {"theme": "dark", "value": 3}),
        "nothing": DRef("nothing", None),
        "article": Article(views=7, featured=True),
        "plain": 5,
    }
    return ENGINE.from_string(source).render(Context({**context, "refs": [context["visits"], context["flag"]]}))


@pytest.mark.parametrize(
    ("source", "shown"),
    [
        ("{{ visits }} {{ visits.value }} {{ visits.get }} {{ visits.peek|add:1 }} {{ visits.name }}", "5 5 5 6 n"),
        ("{% if article.featured.loaded %}on{% endif %} {{ article.views.loaded }} {{ article.views }}", "on 7 7"),
        ("{% if flag.peek and not off.peek and flag is True %}on{% endif %}", "on"),
        ("{{ offer.name }} {{ offer.value }} {{ offer.get.name }} {{ offer.using }}", "spring 15 spring default"),
        ("{{ prefs.get.theme }} {{ prefs.peek.theme }} {{ prefs.value }} {{ prefs.get|length }}", "dark dark 3 2"),
        ("{{ prefs.name }}{{ nothing.status }}{{ visits.unknown }}{{ plain.value }}", ""),
        ("{{ visits.increment }}{{ flag.toggle }}{{ visits }} {{ flag }}", "5 True"),
        ("{{ motto.value }}", "&lt;b&gt;"),
        ("{% for ref in refs %}{{ ref.name }}={{ ref.value }} {% endfor %}{{ refs.0.name }}", "n=5 f=True n"),
        ("{% with v=visits %}{% dref v %} {{ v.value }} {{ v|json_script }}{% endwith %}", "5 5 5"),
        ("{% with a=visits b=other %}{% with c=a %}{{ b.name }}{{ c.name }}{% endwith %}{% endwith %}", "mn"),
        ("{% with v=visits %}{% with v=plain %}{{ v.name }}{% endwith %}-{{ v.name }}{% endwith %}", "-n"),
        ("{% with v=visits %}{% blocktranslate %}{{ v }}{% endblocktranslate %}{% endwith %}", "5"),
        ("{% with f=flag %}{% if_flag f %}on{% endif_flag %}{% endwith %}", "on"),
        ("{% include 'part' with v=visits only %}", "5 5 5"),
        ("{% with v=visits %}{% include 'part' %}{% endwith %}", "5 5 5"),
    ],
)
def test_shows(source, shown):
    assert strip_tags(rendered(source)) == shown


def test_text_that_with_has_assigned_is_not_taken_for_the_name_of_a_ref():
    assert rendered("{% with v=motto %}{% dref v %}{% endwith %}") == rendered("{% dref motto %}")

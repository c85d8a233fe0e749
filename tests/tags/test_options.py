"""A keyword argument that was meant as an option is an error. Real HTML attributes work."""

import pytest
from django.template import TemplateSyntaxError, engines
from django.urls import include, path

from dref_django.templatetags.dref import register
from dref_django.testing import isolate

VALUE = "field format on off empty using window of step"
TAGS = {
    "dref": ('{% dref "a" @ %}', VALUE),
    "dref_value": ('{% dref_value "a" @ %}', VALUE),
    "dref_chart": ('{% dref_chart "a" @ %}', f"{VALUE} kind label"),
    "dref_flag": ('{% dref_flag "a" @ %}{% enddref_flag %}', "field when using"),
    "dref_progress": ('{% dref_progress "a" @ %}', "field max max_field label using"),
    "dref_presence": ('{% dref_presence "a" @ %}', "count join template guests using"),
    "dref_status": ("{% dref_status @ %}", "text idle connecting connected reconnecting stale"),
    "dref_block": ('{% dref_block "a" @ %}{% enddref_block %}', "every key url shared"),
    "dref_script": ("{% dref_script @ %}", "nonce"),
    "dref_ticket": ("{% dref_ticket log @ %}", ""),
    "if_flag": ('{% if_flag "a" @ %}{% endif_flag %}', ""),
}
"""Each tag, with "@" in place of a keyword argument, and its options."""
WITH_ATTRIBUTES = ["dref", "dref_value", "dref_chart", "dref_flag", "dref_progress", "dref_presence", "dref_status"]
ATTRIBUTES = """
    accesskey autocapitalize autocorrect autofocus class class_ contenteditable dir draggable enterkeyhint exportparts
    hidden id inert inputmode is itemid itemprop itemref itemscope itemtype lang nonce part popover role slot spellcheck
    style tabindex title translate writingsuggestions for form href rel name type value width height onclick onchange
    aria_label aria_live data_field data_template data_max_field data_connected hx_get hx_on x_text x_ref up_target
    count_ label_ key_
""".split()  # noqa: SIM905 -- a list would take a line for each


def compiled(tag, name):
    return engines["django"].from_string("{% load dref %}" + TAGS[tag][0].replace("@", f'{name}="x"'))


def test_every_tag_is_listed():
    assert register.tags.keys() == {*TAGS, "dref_attr"}  # whose keywords are the values to compare with


@pytest.mark.parametrize("tag", TAGS)
def test_tag_takes_its_own_options_and_no_other_tags(tag):
    own = set(TAGS[tag][1].split())
    for name in own:
        compiled(tag, name)
    for name in {name for _, names in TAGS.values() for name in names.split()} - own - {"nonce"}:
        with pytest.raises(TemplateSyntaxError, match=tag):
            compiled(tag, name)


@pytest.mark.parametrize("tag", WITH_ATTRIBUTES)
def test_misspelled_option_is_an_error_that_names_the_right_one(tag):
    for option in TAGS[tag][1].split():
        mistakes = [option.upper()]
        if len(option) > 3:
            mistakes += [f"{option}s", option[:-1], option[:-2] + option[-1] + option[-2]]
        for mistake in mistakes:
            with pytest.raises(TemplateSyntaxError, match=f"{tag} has no option {mistake}=. Did you mean {option}="):
                compiled(tag, mistake)


@pytest.mark.parametrize("tag", WITH_ATTRIBUTES)
@pytest.mark.usefixtures("with_urls")
def test_html_attributes_are_rendered(tag):
    for name in ATTRIBUTES:
        assert f' {name.rstrip("_").replace("_", "-")}="x"' in compiled(tag, name).render()


@pytest.fixture
def with_urls(settings):
    settings.ROOT_URLCONF = __name__
    with isolate():
        yield


urlpatterns = [path("dref/", include("dref_django.urls"))]

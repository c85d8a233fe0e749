"""The catalogs have every message, with its placeholders, and are compiled. `make messages` refreshes them."""

import re
from gettext import GNUTranslations
from io import BytesIO

import pytest
from django.utils import translation

from dref_django.tags.script_texts import TEXTS
from tests.locale import catalogs

PLACEHOLDER = re.compile(r"%(?:\(\w+\))?.|\{\w*\}")
each_locale = pytest.mark.parametrize("locale", catalogs.LOCALES)


@pytest.fixture(scope="module")
def template():
    return catalogs.extracted()


def keys(catalog):
    return {(each.context, each.id) for each in catalog if each.id}


def test_languages_that_the_manual_promises():
    assert set(catalogs.LOCALES) >= {"de", "es", "fr", "ja", "pt_BR", "zh_Hans"}


@each_locale
def test_no_message_is_missing_or_stale(locale, template):
    catalog = catalogs.catalog_of(locale)
    assert keys(catalog) == keys(template), "run `make messages`"
    assert catalogs.untranslated(catalog) == []


@each_locale
def test_placeholders_are_those_of_the_english_text(locale):
    for message in filter(lambda each: each.id, catalogs.catalog_of(locale)):
        wanted = set(PLACEHOLDER.findall(catalogs.forms_of(message.id)[-1]))
        for text in catalogs.forms_of(message.string):
            assert set(PLACEHOLDER.findall(text)) == wanted, text


@each_locale
def test_compiled_file_is_current(locale):
    def texts(data):
        return {key: text for key, text in GNUTranslations(BytesIO(data))._catalog.items() if key}

    committed = catalogs.po_path(locale).with_suffix(".mo").read_bytes()
    assert texts(committed) == texts(catalogs.compiled(catalogs.catalog_of(locale))), "run `make messages`"


def test_refreshing_lists_what_needs_translating_and_keeps_the_rest(tmp_path, monkeypatch):
    german = catalogs.po_path("de").read_bytes()
    template = catalogs.extracted()
    template.add("Quite a new sentence about 42 teapots.")
    monkeypatch.setattr(catalogs, "po_path", lambda locale: tmp_path / f"{locale}.po")
    (tmp_path / "de.po").write_bytes(german)
    assert catalogs.refresh("de", template) == ["Quite a new sentence about 42 teapots."]
    assert len(catalogs.refresh("it", template)) == len(template)


@pytest.mark.parametrize("language", ["de", "es", "fr", "ja", "pt-br", "zh-hans"])
def test_django_has_the_words_that_are_left_to_it(language):
    with translation.override(language):
        assert {word for word in catalogs.FROM_DJANGO if translation.gettext(word) == word} <= {"No"}  # Spanish


def test_single_words_have_a_context(template):
    """Django merges all catalogs, so our "State" or "From" would replace that of a project's address form."""
    words = {text for context, text in keys(template) if not context and isinstance(text, str) and text.isalpha()}
    assert words == {"staff"}  # of `Rollout.describe()`, whose translating function takes no context


def test_scripts_show_the_texts_that_are_translated_for_them():
    code = "".join(path.read_text() for path in (catalogs.PACKAGE / "static/dref_django").glob("dref*.js"))
    said = set(re.findall(r"""\bsay\(["`](.+?)["`]""", code)) | set(
        re.findall(r'^  \w+: "(.*\{since\})",', code, re.MULTILINE)
    )
    assert {each.replace("${whole}", of) for each in said for of in ("total", "mean", "minimum", "maximum")} == set(
        TEXTS
    )

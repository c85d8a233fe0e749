"""Refreshes and compiles the catalogs of translations: `make messages`. Needs no gettext programs."""

import re
import sys
from datetime import UTC, datetime
from io import BytesIO
from pathlib import Path

from babel.messages import Catalog
from babel.messages.extract import DEFAULT_KEYWORDS, extract
from babel.messages.mofile import write_mo
from babel.messages.pofile import read_po, write_po
from django.utils.translation import templatize

PACKAGE = Path(__file__).resolve().parents[2] / "dref_django"
LOCALES = sorted(path.name for path in (PACKAGE / "locale").iterdir() if path.is_dir())
OPERATORS_MODULES = ("admin/inspector/*.py", "admin/refs/ref_list.py", "admin/tabs.py")
OWNERS_TEMPLATES = ("editor", "editor_actions", "flag", "flags", "history", "page", "ref", "remove", "search")
OWNERS_TEMPLATES += ("editor_errors", "last_change", "live_list", "no_rows", "settings", "settings_list")
OWNERS_TEMPLATES += ("flag_groups", "sheet_errors", "flag_warnings", "trouble")
FROM_DJANGO = {"Delete", "Home", "No", "Save", "Search", "Yes", "and", "or"}
"""Django translates these. A copy in our catalogs would replace its words on the whole site."""
KEYWORDS = DEFAULT_KEYWORDS | {"gettext_lazy": None, "gettext_noop": None, "pgettext_lazy": ((1, "c"), 2)}
UNUSED_HEADERS = re.compile(
    rb'^"(Project-Id|Report-Msgid|POT?-|Last-Translator|Language-Team|Generated-By).*\n', re.MULTILINE
)
"""Babel fills them with placeholders, its version and the time."""


def sources():
    """The Python code of each file whose texts are translated. Those of the operator's pages are not."""
    for path in sorted(PACKAGE.rglob("*.py")):
        code = path.read_text(encoding="utf-8")
        is_operators = any(map(path.match, OPERATORS_MODULES))
        if not is_operators and ("gettext" in code or path.parent.name == "rollouts"):
            yield path, code
    for name in OWNERS_TEMPLATES:
        path = PACKAGE / f"templates/admin/dref_django/{name}.html"
        yield path, "\n".join(line.strip() for line in templatize(path.read_text(encoding="utf-8")).splitlines())


def extracted():
    """The messages that the code has now."""
    template = Catalog()
    for path, code in sources():
        for _line, message, _comments, context in extract("python", BytesIO(code.encode()), KEYWORDS):
            if context or message not in FROM_DJANGO:
                template.add(message, locations=[(str(path.relative_to(PACKAGE)), None)], context=context)
    return template


def po_path(locale):
    return PACKAGE / "locale" / locale / "LC_MESSAGES/django.po"


def catalog_of(locale):
    with po_path(locale).open("rb") as file:
        return read_po(file, locale=locale, abort_invalid=True)


def compiled(catalog):
    catalog.creation_date = catalog.revision_date = datetime(2000, 1, 1, tzinfo=UTC)  # equal texts give an equal file
    catalog.project = "dref-django"
    file = BytesIO()
    write_mo(file, catalog)
    return file.getvalue()


def untranslated(catalog):
    """Also those that are marked as fuzzy: their English has changed, and the old translation is only a proposal."""
    return [each.id for each in catalog if each.id and (each.fuzzy or not all(forms_of(each.string)))]


def forms_of(text):
    return list(text) if isinstance(text, list | tuple) else [text or ""]


def refresh(locale, template):
    """Returns the messages that need a translation. A new language needs only an empty folder."""
    path = po_path(locale)
    path.parent.mkdir(exist_ok=True)
    catalog = catalog_of(locale) if path.exists() else Catalog(locale, fuzzy=False)
    catalog.update(template, update_creation_date=False)
    file = BytesIO()
    write_po(file, catalog, width=120, ignore_obsolete=True, include_lineno=False, sort_by_file=True)
    path.write_bytes(UNUSED_HEADERS.sub(b"", file.getvalue()))
    path.with_suffix(".mo").write_bytes(compiled(catalog))
    return untranslated(catalog)


if __name__ == "__main__":
    messages = extracted()
    missing = [f"{po_path(locale)}: translate {text!r}" for locale in LOCALES for text in refresh(locale, messages)]
    sys.exit("\n".join(missing) or None)

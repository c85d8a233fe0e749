"""All text of the admin's templates is marked for translation."""

import re
from pathlib import Path

import pytest

import dref_django

TEMPLATES = sorted((Path(dref_django.__file__).parent / "templates/admin/dref_django").glob("*.html"))
MARKUP = r"\{% blocktranslate.*?endblocktranslate %\}|\{%.*?%\}|\{\{.*?\}\}|\{#.*?#\}|&\w+;"


@pytest.mark.parametrize("template", TEMPLATES, ids=lambda path: path.name)
def test_no_word_is_left_out(template):
    html = re.sub(MARKUP, "", template.read_text())
    text = re.sub(r"<[^>]*>", " ", html) + " ".join(re.findall(r'(?:aria-label|title)="([^"]*)"', html))
    assert set(re.findall(r"[A-Za-z]+", text)) <= {"s", "ms", "pid", "LATE"}

"""Every page of the documentation names modules, classes and commands that exist."""

import re
import runpy
import shlex
from importlib import import_module
from pathlib import Path

import pytest
from django.core.management import load_command_class

from tests.project.pages import PAGES, imported
from tests.support.citations import Citation, anchors, citations
from tests.support.examples import ROOT

SOURCES = {".py", ".js", ".ts", ".html", ".css", ".sql", ".lua", ".po"}
TESTS = re.compile(r"\btests/[\w/]+(?:\.py|\.md)?")
TEST_PROGRAM = re.compile(r"python -m (tests[.\w]+)")
COMMAND = re.compile(r"^\$ (?:python )?manage\.py dref (.+)$", re.MULTILINE)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_examples_can_be_read_and_what_they_import_exists(page: Path) -> None:
    for module, name in imported(page):
        assert hasattr(import_module(module), name), f"{module}.{name}"


def test_commands_and_their_options_exist() -> None:
    parser = load_command_class("dref_django", "dref").create_parser("manage.py", "dref")
    commands = [command for page in PAGES for command in COMMAND.findall(page.read_text())]
    assert len(commands) > 10
    for command in commands:
        parser.parse_args(shlex.split(command, comments=True))  # raises CommandError, which names the option


@pytest.fixture(scope="module")
def cited() -> set[tuple[Citation, str]]:
    """Each citation of the manual in the package, with the name of its file."""
    found = set()
    for path in (ROOT / "dref_django").rglob("*"):
        if path.suffix in SOURCES and re.search(r"\.(md|rst)\b", source := path.read_text()):
            found |= {(citation, path.name) for citation in citations(source, path.suffix)}
    return found


def test_pages_that_errors_checks_and_docstrings_name_exist(cited) -> None:
    assert len(cited) > 30
    assert {Path(where).suffix for _, where in cited} >= {".py", ".js", ".ts"}
    assert not [(page, where) for (page, _), where in cited if not (ROOT / page).is_file()]


def test_headings_that_errors_checks_and_docstrings_name_exist(cited) -> None:
    headings = [(page, anchor, where) for (page, anchor), where in cited if anchor]
    assert len(headings) >= 6
    assert not [
        (page, anchor, where) for page, anchor, where in headings if anchor not in anchors((ROOT / page).read_text())
    ]


@pytest.mark.parametrize(
    ("suffix", "source"),
    [
        (".py", """hint = 'See "Many workers" in docs/a.md.'"""),
        (".py", r'''hint = "See \"Many workers\" in docs/a.md."'''),
        (".py", """hint = (f'{count} listen. See "Many '\n    'workers" in docs/'\n    "a.md.")"""),
        (".py", '''"""See "Many\n    workers" in\n    `docs/a.md`."""'''),
        (".py", """# See "Many\n# workers" in docs/a.md."""),
        (".py", """PAGE = 'docs/a.md#many-workers'"""),
        (".js", """/* See "Many workers" in\n * docs/a.md. */"""),
        (".js", """// See "Many\n// workers" in docs/a.md."""),
        (".html", """<p class="help">See "Many workers"\n  in docs/a.md.</p>"""),
        (".sql", """-- See "Many workers"\n-- in docs/a.md."""),
    ],
)
def test_each_form_of_citation_is_found(suffix: str, source: str) -> None:
    assert citations(source, suffix) == {Citation("docs/a.md", "many-workers")}


def test_comment_in_an_example_is_not_a_heading() -> None:
    assert anchors("## Values under `public/`\n\n```python\n# settings.py\n```\n") == {"values-under-public"}


def test_the_page_of_checks_is_that_of_the_code() -> None:
    generator = runpy.run_path(str(ROOT / "docs/checks.py"))
    assert generator["PAGE"].read_text() == generator["page"](), "Run `python docs/checks.py`."


def test_tests_that_pages_name_exist() -> None:
    text = "\n".join(page.read_text() for page in PAGES)
    named = {*TESTS.findall(text), *(program.replace(".", "/") for program in TEST_PROGRAM.findall(text))}
    assert len(named) > 10
    assert not [name for name in named if not (ROOT / name).exists()]

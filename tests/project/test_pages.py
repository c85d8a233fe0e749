"""Every page of the documentation names modules, classes and commands that exist."""

from __future__ import annotations

import ast
import re
import runpy
import shlex
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from textwrap import dedent

import pytest
from django.core.management import load_command_class

from tests.support.examples import ROOT

PAGES = [ROOT / "README.md", *sorted((ROOT / "docs").rglob("*.md"))]
PYTHON = re.compile(r"^( *)```python\n(.*?)^\1```", re.DOTALL | re.MULTILINE)
TESTS = re.compile(r"\btests/[\w/]+(?:\.py)?")
TEST_PROGRAM = re.compile(r"python -m (tests[.\w]+)")
COMMAND = re.compile(r"^\$ (?:python )?manage\.py dref (.+)$", re.MULTILINE)


def imported(page: Path) -> Iterator[tuple[str, str]]:
    """Module and name of everything that the page's examples import from dref_django."""
    for _, code in PYTHON.findall(page.read_text()):
        for node in ast.walk(ast.parse(dedent(code), page.name)):
            if isinstance(node, ast.ImportFrom) and (node.module or "").startswith("dref_django"):
                yield from ((node.module or "", alias.name) for alias in node.names)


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


def test_pages_that_errors_checks_and_docstrings_name_exist() -> None:
    sources = [path for path in (ROOT / "dref_django").rglob("*") if path.suffix in {".py", ".js", ".ts", ".html"}]
    named = {(page, path.name) for path in sources for page in re.findall(r"[\w/]+\.(?:md|rst)\b", path.read_text())}
    assert len(named) > 30
    assert not [(page, where) for page, where in named if not (ROOT / page).is_file()]


def test_the_page_of_checks_is_that_of_the_code() -> None:
    generator = runpy.run_path(str(ROOT / "docs/checks.py"))
    assert generator["PAGE"].read_text() == generator["page"](), "Run `python docs/checks.py`."


def test_tests_that_pages_name_exist() -> None:
    text = "\n".join(page.read_text() for page in PAGES)
    named = {*TESTS.findall(text), *(program.replace(".", "/") for program in TEST_PROGRAM.findall(text))}
    assert len(named) > 10
    assert not [name for name in named if not (ROOT / name).exists()]

"""No file imports a test file, so editing one cannot break another. Shared parts belong in plain modules."""

import re
from pathlib import Path

import pytest

from tests.support.examples import ROOT

# Patterns, unlike a syntax tree, also find the imports of child programs and the dotted paths in settings.
DOTTED_PATH = re.compile(r"tests(?:\.\w+)*?\.test_\w+")
FROM_IMPORT = re.compile(r"from (tests[.\w]*|\.[.\w]*) import (\([^)]*\)|[\w, *]+)")
REPEATED = {
    "tests.browser.blocks.other_engines": {
        "tests.browser.blocks.test_beside_widgets",
        "tests.browser.blocks.test_forms",
        "tests.browser.blocks.test_forms_random",
    },
}
"""This file imports the tests themselves, to run them in other browsers."""


def module_of(path):
    return ".".join(path.relative_to(ROOT).with_suffix("").parts)


def named_modules(source, package):
    """The dotted paths that a file of `package` may import from the tests."""
    found = set(DOTTED_PATH.findall(source))
    for origin, names in FROM_IMPORT.findall(source):
        if origin.startswith("."):
            origin = (package + origin).rstrip(".")
        found.add(origin)
        found.update(f"{origin}.{name}" for name in re.findall(r"\w+", names))
    return found


def test_no_file_imports_a_test_file():
    paths = {path for folder in ("benchmarks", "tests") for path in (ROOT / folder).rglob("*.py")}
    test_modules = {module_of(path) for path in paths if path.name.startswith("test_")}
    found = {}
    for path in paths - {Path(__file__).resolve()}:
        named = named_modules(path.read_text(), module_of(path.parent)) - {module_of(path)}
        if imported := named & test_modules:
            found[module_of(path)] = imported
    assert found == REPEATED


@pytest.mark.parametrize(
    "source",
    [
        "import tests.shop.test_cart",
        "from tests.shop.test_cart import *",
        "from tests.shop import (\n    models,\n    test_cart as cart,\n)",
        "from .test_cart import Cart",
        "from . import models, test_cart",
        "run('import os; from tests.shop import test_cart')",
        "DREF_POLICY = 'tests.shop.test_cart.Open'",
    ],
)
def test_each_kind_of_import_is_found(source):
    assert "tests.shop.test_cart" in named_modules(source, "tests.shop")

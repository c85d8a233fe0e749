"""Names lead a reader through the package: a class name means one thing, and a folder says what it is for."""

import ast
from collections import Counter

from tests.support.examples import ROOT

PACKAGE = ROOT / "dref_django"
NAMED_BY_DJANGO = {"Migration", "Serializer"}
"""Django looks for a class of this name in each migration, and in each module of a serialization format."""


def test_no_two_classes_share_a_name():
    statements = (each for path in PACKAGE.rglob("*.py") for each in ast.parse(path.read_text()).body)
    names = Counter(each.name for each in statements if isinstance(each, ast.ClassDef))
    assert {name for name, count in names.items() if count > 1} == NAMED_BY_DJANGO


def test_every_folder_says_what_it_is_for():
    files = [path for path in PACKAGE.rglob("__init__.py") if PACKAGE / "compat/moved" not in path.parents]
    assert len(files) > 50
    assert not [path.parent for path in files if not ast.get_docstring(ast.parse(path.read_text()))]

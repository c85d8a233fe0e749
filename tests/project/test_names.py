"""Every folder of the package says what it is for."""

import ast

from tests.support.examples import ROOT

PACKAGE = ROOT / "dref_django"


def test_every_folder_says_what_it_is_for():
    files = [path for path in PACKAGE.rglob("__init__.py") if PACKAGE / "compat/moved" not in path.parents]
    assert len(files) > 50
    assert not [path.parent for path in files if not ast.get_docstring(ast.parse(path.read_text()))]

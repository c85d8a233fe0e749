"""Lazy imports and annotations are evaluated late, so these tests evaluate them all."""

import annotationlib
import ast
import inspect
import os
import pydoc
import re
import subprocess
import sys
from importlib import import_module

import pytest

from tests.support.children import ROOT
from tests.support.patience import PATIENCE

PACKAGE = ROOT / "dref_django"
DOCUMENTED = re.findall(
    r"(?m)^\.\. (?:automodule|currentmodule|module):: (\S+)", (ROOT / "docs/reference/api.rst").read_text()
)
SETUP = """
import django, sys
from django.conf import settings

settings.configure(
    INSTALLED_APPS=["dref_django"],
    DREF_BACKEND="memory",
    TEMPLATES=[{"BACKEND": "django.template.backends.django.DjangoTemplates"}],
)
django.setup()
"""


IMPORT_ALL = """
import pathlib, importlib
for path in pathlib.Path("dref_django").rglob("*.py"):
    if "lazy " in path.read_text() and "admin" not in path.parts and path.name != "admin.py":
        try:
            importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
        except ModuleNotFoundError:
            if "contrib" not in path.parts:  # only `make ecosystem` installs the neighbours
                raise
"""
READ_ALL = """
import sys
seen = set()
while new := {name for name in sys.modules if name.startswith("dref_django")} - seen:
    seen |= new
    for module in map(sys.modules.get, new):
        for attribute in dir(module):
            getattr(module, attribute)
print("dref_django.locks.lock" in seen)
"""


def run(program, *options):
    environment = {name: value for name, value in os.environ.items() if name != "DJANGO_SETTINGS_MODULE"}
    command = [sys.executable, *options, "-c", program]
    return subprocess.check_output(command, cwd=ROOT, env=environment, text=True, timeout=PATIENCE).strip()


def public_objects(module):
    for name in getattr(module, "__all__", dir(module)):
        found = getattr(module, name)
        if not name.startswith("_") and callable(found) and found.__module__.startswith("dref_django"):
            yield found


@pytest.mark.parametrize("name", sorted({"dref_django", "dref_django.fields", "dref_django.testing", *DOCUMENTED}))
def test_signature_and_help_work_on_every_public_name(name):
    for found in public_objects(import_module(name)):
        members = [member for _, member in inspect.getmembers_static(found)] if inspect.isclass(found) else []
        for each in (found, *(getattr(member, "__func__", member) for member in members)):
            if inspect.isfunction(each) and each.__module__.startswith("dref_django"):
                inspect.signature(each)
        annotationlib.get_annotations(found)
        assert found.__name__ in pydoc.render_doc(found)


@pytest.mark.trial
@pytest.mark.parametrize(
    "start",
    [
        "import dref_django.testing.pytest_plugin",
        SETUP + IMPORT_ALL,
    ],
    ids=["without settings", "without other apps"],
)
def test_every_lazy_name_can_be_read(start):
    """freezegun reads every attribute of every loaded module."""
    assert run(start + READ_ALL) == "True"


def test_lazily_imported_ref_shows_in_the_first_page():
    program = """
lazy from dref_django import Counter
from django.template import Context, Template

class Product:
    @property
    def stock(self):
        return Counter("stock", default=7)

print(Template("{{ product.stock.value }}").render(Context({"product": Product()})))
"""
    assert run(SETUP + program) == "7"


def test_fields_are_checked_when_all_imports_are_lazy():
    program = """
from django.core import checks
from dref_django.fields import DRefField

DRefField
print(any(check.__module__ == "dref_django.fields.checks" for check in checks.registry.registry.get_checks()))
"""
    assert run(SETUP + program, "-X", "lazy_imports=all") == "True"


def test_no_import_is_there_only_for_its_effect():
    """Under `-X lazy_imports=all`, it would never run. Imports in a function or a `try` are never lazy."""
    found = []
    for path in PACKAGE.rglob("*.py"):
        lines = path.read_text().splitlines()
        imports = (node for node in ast.parse("\n".join(lines)).body if isinstance(node, ast.Import | ast.ImportFrom))
        found += [f"{path.name}:{node.lineno}" for node in imports if "F401" in lines[node.lineno - 1]]
    assert found == []


def test_our_context_variables_can_be_told_by_their_names():
    """That is how `new_threads.py` keeps them from a new thread."""
    sources = "".join(path.read_text() for path in PACKAGE.rglob("*.py"))
    names = re.findall(r"\bContextVar(?:\[.*\])?\(\s*(\S+)", sources)
    assert names
    assert [name for name in names if not re.match(r'f?"dref_', name)] == []


def test_no_record_resolves_a_lazy_name_when_it_is_defined():
    """A dataclass, NamedTuple or TypedDict evaluates its annotations at once, so such a name needs quotes there."""
    found = []
    for path in PACKAGE.rglob("*.py"):
        tree = ast.parse(path.read_text())
        imports = (node for node in tree.body if getattr(node, "is_lazy", False))
        lazy = {alias.asname or alias.name for node in imports for alias in node.names}
        for record in filter(is_record, ast.walk(tree)):
            annotations = (line.annotation for line in record.body if isinstance(line, ast.AnnAssign))
            names = (node for each in annotations for node in ast.walk(each) if isinstance(node, ast.Name))
            found += [f"{path.relative_to(ROOT)}:{name.lineno}" for name in names if name.id in lazy]
    assert found == []


def is_record(node):
    if not isinstance(node, ast.ClassDef):
        return False
    return re.search("dataclass|NamedTuple|TypedDict", " ".join(map(ast.unparse, node.decorator_list + node.bases)))


def test_plain_block_loads_no_ref():
    """Django imports each app's tags with the first template. `simple_tag()` evaluates a tag's annotations."""
    program = """
settings.STATIC_URL = "/static/"
settings.SECRET_KEY = "secret"
django.template.Template("{% load dref %}{% dref_block %}Hello{% enddref_block %}").render(django.template.Context())
print([name for name in ("refs.base", "logs.log", "series.series") if f"dref_django.{name}" in sys.modules])
"""
    assert run(SETUP + program) == "[]"

"""Every monkeypatch goes through `patch()`, and the manual lists it."""

import ast
import re

import pytest

from tests.support.examples import ROOT

PACKAGE = ROOT / "dref_django"
NOT_PATCHES = {
    "backends/raft/node/admission.py: network.survey.has_leader": "an object of ours",
    "backends/raft/node/admission.py: self.identity.has_values": "an object of ours",
    "limits/views.py: view.dispatch": "the project has decorated this class",
    "refs/base.py: ref._given_name": "a string",
    "rollouts/testing.py: cls.setUp": "the project has decorated this class",
    "rollouts/visitor.py: other.'key'": "an object of ours",
    "templatetags/dref.py: node.render": "the node of our own tag",
}
"""The assignments that look like patches, each with the reason why it is none."""


def is_function(value, functions):
    """Whether an expression gives a function, as far as its own file shows that."""
    match value:
        case ast.Lambda() | ast.Call(ast.Name("classmethod" | "staticmethod" | "property" | "sync_to_async")):
            return True
        case ast.Name(name):
            return name in functions
        case ast.Call(ast.Name(name)) if name in functions:
            return any(isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) for node in functions[name].body)
    return False


def assignments(nodes):
    """Yields the owner, the attribute's name and the value of each assignment to an attribute."""
    for node in nodes:
        match node:
            case ast.Call(ast.Name("setattr"), [owner, name, value]):
                yield owner, ast.unparse(name), value
            case ast.Assign(targets, value):
                for target in (part for each in targets for part in getattr(each, "elts", [each])):
                    match target:
                        case ast.Attribute(owner, name):
                            yield owner, name, value
                        case ast.Subscript(ast.Call(ast.Name("vars"), [owner]), name):
                            yield owner, ast.unparse(name), value


def bypasses(source):
    """The assignments that change what another package has defined, or give an object a method or a class."""
    nodes = list(ast.walk(ast.parse(source)))
    functions = {node.name: node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)}
    foreign = set()
    for node in nodes:
        match node:
            case ast.Import(aliases) | ast.ImportFrom(_, aliases, 0) if "dref_django" not in ast.unparse(node):
                foreign.update(alias.asname or alias.name.partition(".")[0] for alias in aliases)
    for owner, name, value in assignments(nodes):
        path = ast.unparse(owner)
        is_foreign = path.partition(".")[0] in foreign
        if is_foreign or name == "__class__" or (path != "self" and is_function(value, functions)):
            yield f"{path}.{name}"


def test_nothing_goes_around_it():
    sources = {path.relative_to(PACKAGE).as_posix(): path.read_text() for path in PACKAGE.rglob("*.py")}
    found = {f"{path}: {each}" for path, source in sources.items() for each in bypasses(source)}
    assert found == NOT_PATCHES.keys()


@pytest.mark.parametrize(
    "source",
    [
        "import os\nos._exit = leave",
        "from django.db import models\nmodels.QuerySet.update = wrapped",
        "from django.core import serializers\nvars(serializers)['serialize'] = wrapped",
        "def save(self): ...\nmodel.save = save",
        "def save(self): ...\nsetattr(model, name, save)",
        "def wrap(model):\n    def save(self): ...\n    return save\nmodel.save = wrap(model)",
        "self.session.load = lambda: {}",
        "model._meta.__class__ = Options",
    ],
)
def test_bypass_is_seen(source):
    assert list(bypasses(source))


def test_manual_names_each_patched_attribute():
    """Also those that `test_footprint.py` cannot bring about."""
    sources = "".join(path.read_text() for path in PACKAGE.rglob("*.py"))
    patched = set(re.findall(r'\bpatch\([^,]+, "(\w+)"', sources))
    listed = set(re.findall(r"(\w+)`", (ROOT / "docs/reference/footprint.md").read_text()))
    assert patched
    assert not patched - listed

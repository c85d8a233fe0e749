"""The letter of a check's id is its level: E for an error, W for a warning, and I for information."""

import ast
import re

import pytest

from dref_django.monitoring import probes
from tests.support.processes import ROOT

ID = re.compile(r"dref\.[A-Z]\d{3}")
LETTERS = {"Critical": "C", "Error": "E", "Warning": "W", "Info": "I", "Debug": "D"}


def name_of(node):
    return getattr(node, "id", None) or getattr(node, "attr", None)


def is_id(node):
    return isinstance(node, ast.Constant) and isinstance(node.value, str) and ID.fullmatch(node.value)


def constants(tree):
    """The module's constants that hold an id, by name."""
    assigned = (each for each in tree.body if isinstance(each, ast.AnnAssign) and is_id(each.value))
    return {each.target.id: each.value.value for each in assigned}


def messages(tree):
    """Yields the name of the class and the `id` argument of each call that has one."""
    for call in ast.walk(tree):
        if isinstance(call, ast.Call):
            yield from ((name_of(call.func), each.value) for each in call.keywords if each.arg == "id")


@pytest.mark.trial
def test_each_message_has_the_level_of_its_id():
    modules = {path.relative_to(ROOT): ast.parse(path.read_text()) for path in (ROOT / "dref_django").rglob("*.py")}
    imported = {name: value for tree in modules.values() for name, value in constants(tree).items()}
    found = set()
    for path, tree in modules.items():
        named = imported | constants(tree)
        direct = [given for _, given in messages(tree)]
        for kind, given in messages(tree):
            if is_id(given):
                ids = [given.value]
            elif name_of(given) in named:
                ids = [named[name_of(given)]]
            elif kind in LETTERS:  # the id is a variable, so it may be any other of this module
                ids = [each.value for each in ast.walk(tree) if is_id(each) and each not in direct]
                ids = [each for each in ids if each not in named.values()]
            else:
                continue
            found |= {(str(path), kind, each) for each in ids}
    assert len(found) > 80
    assert sorted(each for each in found if LETTERS.get(each[1]) != each[2][len("dref.")]) == []


def test_doctor_reports_the_probes_as_warnings():
    reported = [probe.check_id for probe in probes.PROBES if probe.state is not probes.State.STALE]
    assert [each for each in reported if not each.startswith("dref.W")] == []

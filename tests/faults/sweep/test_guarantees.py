"""The sweep allows exactly the exceptions that the manual lists."""

import re
from pathlib import Path

import pytest

from tests.faults.sweep import exceptions

PAGE = Path(__file__).parents[3] / "docs/reference/guarantees.md"
ALLOWED = [each for each in vars(exceptions).values() if isinstance(each, exceptions.Allowed)]


@pytest.fixture
def rules():
    """The first two guarantees."""
    return PAGE.read_text(encoding="utf-8").partition("- **Every request")[0]


def test_each_allowed_exception_is_documented(rules):
    assert [each for each in ALLOWED if each.documented_as not in rules] == []


def test_each_documented_exception_is_known(rules):
    items = re.findall(r"^  - (.*)", rules, re.MULTILINE)
    assert items
    assert [item for item in items if not any(each.documented_as in item for each in ALLOWED)] == []

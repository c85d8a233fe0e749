"""A value is changed through its ref's executor, or through `refs/bulk.py`."""

import ast
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parents[2] / "dref_django"
SENDERS = (
    # These are the two paths, and what they are built from.
    "refs/bulk.py",
    "refs/base.py",
    "refs/ref.py",
    "refs/transactions.py",
    "refs/unit_of_work.py",
    "refs/write_behind.py",
    "refs/flush_parts.py",
    "fields/lifecycle/uncommitted.py",
    "live/polling/timeouts.py",
    "backends/",
    # These store entries of their own, which are not values of the project's refs.
    "limits/",
    "locks/",
    "logs/",
    "schedules/",
    "series/",
    "tracking/",
    "fields/databases/records.py",
    "fields/mirror/comparison.py",
    "fields/mirror/report.py",
    "fields/mirror/restored.py",
    "contrib/tenants/changes.py",
    "management/dref/self_test.py",
    # These exercise and reset backends.
    "testing/",
)
CHANGES = {"Add", "AddWithin", "Append", "Delete", "Expire", "Take", "Write"}
READS = {"Inspect", "Read", "Scan", "reads"}
FLOWS_WITHOUT_REFS = ("history.read(", "copy.merge(")
"""Flows that change no ref: one reads, and the other copies a series."""


def words(node):
    return {each.id for each in ast.walk(node) if isinstance(each, ast.Name)}


def may_send_changes(tree):
    """Returns the lines that give a backend anything but plain reads, or give it a flow in a module that changes."""
    lines = []
    for call in ast.walk(tree):
        if not isinstance(call, ast.Call) or not call.args:
            continue
        receiver, _, method = ast.unparse(call.func).rpartition(".")
        given = words(call.args[0])
        if method in ("execute", "aexecute") and receiver and "cursor" not in receiver:
            is_change = given & CHANGES or not given & READS
        elif method in ("drive", "adrive"):
            is_change = words(tree) & CHANGES and not ast.unparse(call.args[1]).startswith(FLOWS_WITHOUT_REFS)
        else:
            continue
        if is_change:
            lines.append(call.lineno)
    return lines


def test_no_other_module_sends_changes_to_a_backend():
    names = {path.relative_to(PACKAGE).as_posix(): path for path in PACKAGE.rglob("*.py")}
    assert [sender for sender in SENDERS if not (PACKAGE / sender).exists()] == []
    found = {
        name: lines
        for name, path in names.items()
        if not name.startswith(SENDERS) and (lines := may_send_changes(ast.parse(path.read_text(encoding="utf-8"))))
    }
    assert found == {}, "Use the ref's own methods, refs/catalog.py or refs/bulk.py."


@pytest.mark.parametrize(
    ("code", "lines"),
    [
        ("backend.execute([Read(a), Write(b, 1)])", [1]),
        ("get_backend().aexecute(changes)", [1]),
        ("drive(backend, recorded(Delete(a)))", [1]),
        ("backend.execute([Read(name) for name in names])", []),
        ("bulk.apply(backend, [Write(a, 1)])", []),
    ],
)
def test_rule_tells_changes_from_reads(code, lines):
    assert may_send_changes(ast.parse(code)) == lines

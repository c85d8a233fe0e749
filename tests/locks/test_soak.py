"""The soak finds what it looks for."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.locks.soak.journal import Record

SOUND: list[list[Any]] = [
    ["begun", "a"],
    ["acknowledged", "a"],
    ["held", "a", 1, 10.0, 11.0],
    ["begun", "a"],
    ["held", "a", 2, 11.0, 12.0],
]


def check(path: Path, lines: list[list[Any]], total: int) -> None:
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))
    Record(path).check({"a": total})


def test_sound_journal_passes(tmp_path: Path) -> None:
    for total in (1, 2):
        check(tmp_path / "journal", SOUND, total)


@pytest.mark.parametrize(
    ("line", "total", "fault"),
    [
        (["held", "a", 3, 11.9, 13.0], 1, "two holders for 0.100 s"),
        (["held", "a", 2, 12.0, 13.0], 1, "token 2 came after 2"),
        (["begun", "a"], 0, "1 acknowledged"),
        (["begun", "a"], 4, "3 begun"),
        (["broken", "KeyError()"], 1, "KeyError"),
    ],
)
def test_fault_is_found(tmp_path: Path, line: list[Any], total: int, fault: str) -> None:
    with pytest.raises(AssertionError, match=fault):
        check(tmp_path / "journal", [*SOUND, line], total)

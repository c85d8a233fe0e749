"""Reads the project's metadata from pyproject.toml."""

import tomllib
from functools import cache
from pathlib import Path

from packaging.requirements import Requirement

ROOT = Path(__file__).resolve().parents[2]


@cache
def project() -> dict[str, object]:
    table = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert isinstance(table, dict)
    return table


def extras() -> dict[str, list[Requirement]]:
    declared = project()["optional-dependencies"]
    assert isinstance(declared, dict)
    return {name: [Requirement(line) for line in lines] for name, lines in declared.items()}

"""Writes the tables of a benchmark into its section of a page of results.

A section has a heading, the tables, and a line "Measured by `python -m benchmarks NAME` on ...". A run replaces the
tables and that line. The headings, their order, the text after that line and the result that opens each chapter are
written by hand.
"""

import datetime
import importlib.metadata
import os
import platform
import re
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from dref_django import __version__

ROOT: Final = Path(__file__).resolve().parents[2]
PAGES: Final = (ROOT / "docs/internals/benchmarks.md", ROOT / "benchmarks/README.md")
PACKAGES: Final = ("Django", "redis", "psycopg")
PEERS: Final = (
    "django-redis",
    "django-pglock",
    "python-redis-lock",
    "channels_redis",
    "django-waffle",
    "gunicorn",
    "uvicorn",
)
RESULTS: Final = re.compile(
    r"(?m)^(?P<heading>#+ .*\n)(?:(?!#).*\n)*?Measured by `python -m benchmarks (?P<name>\w+)`.*\n"
)


def benchmarks_in(page: Path) -> list[str]:
    return [found["name"] for found in RESULTS.finditer(page.read_text(encoding="utf-8"))]


def write(page: Path, name: str, question: str, tables: str) -> None:
    """Replaces the results of this benchmark. The others keep their figures and their dates."""
    text = page.read_text(encoding="utf-8")
    (old,) = (found for found in RESULTS.finditer(text) if found["name"] == name)
    introduction = text.partition("\n## ")[0]
    measured = f"Measured by `python -m benchmarks {name}` {conditions(question + tables, introduction)}."
    new = f"{old['heading']}\n{tables.strip()}\n\n{measured}\n"
    page.write_text(text[: old.start()] + new + text[old.end() :], encoding="utf-8")


def conditions(results: str, introduction: str) -> str:
    """The date, our version, those of the peers in `results`, and the machine unless the introduction names it."""
    today = datetime.datetime.now(datetime.UTC).date()
    parts = [f"on {today} with dref_django {__version__}"]
    cores = f"{os.cpu_count()} cores ({platform.machine()})"
    python = f"Python {sys.version_info.major}.{sys.version_info.minor}"
    machine = f"on {cores}, with {python}, {versions(PACKAGES)}"
    if machine not in introduction:
        parts.append(machine)
    if peers := [name for name in PEERS if name in results.lower()]:
        parts.append(f"using {versions(peers)}")
    return ", ".join(parts)


def versions(packages: Sequence[str]) -> str:
    return ", ".join(f"{name} {importlib.metadata.version(name)}" for name in packages)

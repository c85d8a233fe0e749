"""Keeps the demo's processes from warning about each other while all of them stop.

Each sees the others go, and would report lost nodes and locks. In a real site these warnings are wanted.
"""

import logging
from pathlib import Path
from typing import Final

MARK: Final = "dref-demo-stopping"
"""The file in the demo's directory that says so."""


def announce(directory: Path) -> None:
    (directory / MARK).touch()


def keep_quiet(directory: Path) -> None:
    """Prints the warnings of dref_django until `announce` is called, and its errors always."""
    handler = logging.StreamHandler()
    handler.addFilter(lambda record: record.levelno >= logging.ERROR or not (directory / MARK).exists())
    logging.getLogger("dref_django").addHandler(handler)

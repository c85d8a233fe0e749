"""Older versions of dependencies. The Makefile installs each list in this folder beside the pinned versions."""

import os
import sys
from pathlib import Path


def python_path(name):
    """Returns a PYTHONPATH with this repository, in which the packages of that list replace the pinned ones."""
    folder = Path(sys.prefix) / "older" / name
    assert (folder / ".installed").exists(), "run `make older` first"
    return f"{folder}{os.pathsep}{Path(__file__).parents[2]}"

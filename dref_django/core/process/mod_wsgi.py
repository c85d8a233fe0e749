"""Detects mod_wsgi's sub-interpreters, which may end without running `atexit` hooks."""

from __future__ import annotations

import sys


def in_sub_interpreter() -> bool:
    """Whether mod_wsgi runs the site outside the main interpreter, as it does by default."""
    module = sys.modules.get("mod_wsgi")
    return module is not None and bool(getattr(module, "application_group", ""))
